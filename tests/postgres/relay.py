"""A relay on loopback between a client and a server, whose connections a test can cut or silence."""

import select
import socket
import threading
from contextlib import suppress


class Relay:
    """``with Relay(port) as relay`` forwards from `relay.port` to that port.

    While it is silent, both ends still get their packets acknowledged, as behind a proxy. So keepalives tell them
    nothing, which is harder to notice than a pulled cable.
    """

    def __init__(self, target):
        self._target = target
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._links = []
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self._is_silent = self._is_closed = False
        self._awaited = None

    def __enter__(self):
        self._threads[0].start()
        return self

    def __exit__(self, *_):
        self._is_closed = True
        socket.create_connection(("127.0.0.1", self.port)).close()
        self._threads[0].join()
        self._listener.close()
        self.cut()
        for thread in self._threads:
            thread.join()

    def cut(self):
        """End the present connections at both ends; new ones work."""
        for link in list(self._links):
            link.cut()

    def cut_clients(self):
        """End the present connections for their clients only, as a proxy may. The server does not notice."""
        for link in list(self._links):
            link.flows.clear()
            with suppress(OSError):
                link.client.shutdown(socket.SHUT_RDWR)

    def silence(self, *, new_ones=True):
        """Hold back all that the present connections send, even their end; by default of new ones too."""
        self._is_silent = new_ones
        for link in list(self._links):
            link.flows.clear()

    def silence_before(self, text):
        """Fall silent when a client sends these bytes, and hold them back too; return an event that is set then."""
        has_come = threading.Event()
        self._awaited = text, has_come
        return has_come

    def lose_answers(self):
        """Have each present connection deliver what the client sends next, and be cut in place of the answer."""
        for link in list(self._links):
            link.loses_answer = True

    def heal(self):
        """Deliver what was held back, and go on."""
        self._awaited = None
        self._is_silent = False
        for link in list(self._links):
            link.flows.set()

    def _accept(self):
        while True:
            client, _ = self._listener.accept()
            if self._is_closed:
                client.close()
                return
            link = _Link(client)
            self._links.append(link)
            if not self._is_silent:
                link.flows.set()
            self._threads.append(threading.Thread(target=self._serve, args=[link], daemon=True))
            self._threads[-1].start()

    def _serve(self, link):
        with link.client, suppress(OSError), socket.create_connection(("127.0.0.1", self._target)) as server:
            link.forward(server, self._look_at)
        self._links.remove(link)

    def _look_at(self, sent):
        if (awaited := self._awaited) and awaited[0] in sent:
            self._awaited = None
            self.silence()
            awaited[1].set()


class _Link:
    def __init__(self, client):
        self.client = client
        self.flows = threading.Event()
        self.loses_answer = self._is_cut = False

    def cut(self):
        self._is_cut = True
        self.flows.set()
        with suppress(OSError):
            self.client.shutdown(socket.SHUT_RDWR)

    def forward(self, server, look_at):
        other = {self.client: server, server: self.client}
        for end in other:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while True:
            source = select.select(list(other), [], [])[0][0]
            self.flows.wait()
            data = source.recv(1 << 16)
            if source is self.client:
                look_at(data)
                self.flows.wait()
            if not data or self._is_cut or (self.loses_answer and source is server):
                return
            other[source].sendall(data)
