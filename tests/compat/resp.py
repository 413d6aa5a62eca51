"""Speaks RESP, the protocol of storage nodes, on both sides.

A value is an integer, None, a list, or a string that begins with its type: "+OK", "-ERR why" or "$bytes".
A command is a list of plain strings. Strings hold bytes as Latin-1, so that they fit into JSON.
"""

import contextlib
import socket
import socketserver
import threading


def encoded(value):
    if value is None:
        return "$-1\r\n"
    if isinstance(value, int):
        return f":{value}\r\n"
    if isinstance(value, list):
        return f"*{len(value)}\r\n" + "".join(map(encoded, value))
    return f"${len(value) - 1}\r\n{value[1:]}\r\n" if value[0] == "$" else value + "\r\n"


def read(stream):
    line = stream.readline().decode("latin-1").removesuffix("\r\n")
    if not line:
        raise ConnectionError("the peer has hung up")
    if line[0] == "*":
        return [read(stream) for _ in range(int(line[1:]))]
    if line[0] == "$":
        return None if line == "$-1" else "$" + stream.read(int(line[1:]) + 2)[:-2].decode("latin-1")
    return int(line[1:]) if line[0] == ":" else line


@contextlib.contextmanager
def connected(port):
    """Yields a function that sends a command and returns the reply."""
    with socket.create_connection(("127.0.0.1", port), timeout=300) as link, link.makefile("rb") as stream:
        def ask(command):
            link.sendall(encoded(["$" + word for word in command]).encode("latin-1"))
            return read(stream)

        ask(["PING"])  # The first command must be short.
        yield ask


@contextlib.contextmanager
def listening(answer, address=("127.0.0.1", 0)):
    """Yields the port of a server that replies with answer(command), for one command at a time."""
    lock = threading.Lock()

    class Connection(socketserver.StreamRequestHandler):
        disable_nagle_algorithm = True

        def handle(self):
            with contextlib.suppress(ConnectionError):
                while command := [word[1:] for word in read(self.rfile)]:
                    with lock:
                        reply = answer(command)
                    self.wfile.write(encoded(reply).encode("latin-1"))

    with socketserver.ThreadingTCPServer(address, Connection) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
