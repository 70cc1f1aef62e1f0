//! Tests of the records of breaks and registrations.
