"""The contract of docs/dev/ERASING.md, as a model of one stored response. It knows only what clients were told."""

import dataclasses


@dataclasses.dataclass
class Response:
    id: str
    who: str
    salt: str
    is_first: bool = True  # Of its conversation.
    is_erased: bool = False  # A server has confirmed that.
    may_be_erased: bool = False
    # The servers that have promised or confirmed its erasure, and whether each had a writable place to note it.
    erasers: dict = dataclasses.field(default_factory=dict)

    def confirm_erasure(self, server):
        self.promise_erasure(server, is_noted=True)
        self.is_erased = True

    def promise_erasure(self, server, is_noted):
        self.may_be_erased = True
        self.erasers[server] = is_noted or self.erasers.get(server, False)

    def note_restart(self, server):
        if not self.erasers.get(server, True):
            del self.erasers[server]

    def broken_by(self, server, status):
        """The promise that a read breaks, or None."""
        if status == 200 and server in self.erasers:
            return "a server serves what it has erased, promised to erase, or declared not stored"
        if status == 200 and self.is_erased:
            return "an erased response has returned"
        if status == 404 and not self.may_be_erased:
            return "an acknowledged response is lost"
        return None if status in (200, 404, 503) else "a read has an unknown status"

    def final_statuses(self):
        """What every server answers, some time after the faults have ended."""
        if self.erasers:
            return {404}
        return {200, 404} if self.may_be_erased else {200}
