"""etcd's API in JSON, from a client that writes each request at once and keeps its connection."""

import base64
import http.client
import json
import unittest
from urllib.parse import urlsplit

from harness import STEP_SECONDS_MAX, Playground


class JsonClient(unittest.TestCase):
    def test_a_large_body_that_arrives_with_its_headers_is_accepted(self):
        cluster = Playground()
        self.addCleanup(cluster.stop)
        connection = http.client.HTTPConnection(urlsplit(cluster.etcd_endpoints[0]).netloc, timeout=STEP_SECONDS_MAX)
        self.addCleanup(connection.close)
        # The server's buffer grows with the first requests, until one read takes a whole request.
        for value_bytes in [100_000, 60_000] * 20:
            body = json.dumps({"key": "a2V5", "value": base64.b64encode(bytes(value_bytes)).decode()})
            head = f"POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n"
            connection.send((head + body).encode())
            response = http.client.HTTPResponse(connection.sock)
            response.begin()
            self.assertEqual(response.status, 200, response.read())
