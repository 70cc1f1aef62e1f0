"""The generated messages of the API."""
