"""How far a handler is in one partition, as a commit's offset and metadata. No I/O.

The metadata (docs/formats/handled.md) says which events after the offset are finished, so that the
partition's next owner skips them. The events of a sequence finish in order, so its first unfinished
event stands for all its later ones.
"""

import re
from collections import deque
from collections.abc import Hashable
from itertools import accumulate, pairwise

VERSION = "by-key/1"
# The coordinator takes 4 KiB. A longer list is cut, which only makes its range shorter.
METADATA_CHARACTERS_MAX = 4000


class Progress:
    def __init__(self, topic_id: str | None, offset: int, metadata: str | None) -> None:
        """Starts at the partition's last commit."""
        self.position = offset
        """The next offset to read."""
        self.committed = offset, metadata
        self.characters = 0
        """Of the unfinished events' data."""
        self.unfinished: dict[int, tuple[Hashable, int]] = {}
        """Each event's sequence and characters, by ascending offset."""
        self._topic_id = topic_id
        self._finished_end = offset
        start = re.escape(f"{VERSION} {topic_id} {offset},")
        steps = re.fullmatch(start + r"((?:[1-9][0-9]{0,19},)+)", f"{metadata},")
        # The commit's offsets that no event has reached yet, and the sequences of the others.
        self._ahead: deque[int] = deque()
        self._unfinished_earlier: set[Hashable] = set()
        if steps:
            self._ahead += accumulate(map(int, steps[1].split(",")[:-1]), initial=offset)

    def add(self, offset: int, sequence: Hashable, characters: int) -> bool:
        """Takes the next event. Returns `False` if an earlier owner has finished it."""
        if self._ahead and offset >= self._ahead[0]:
            self._unfinished_earlier.add(sequence)
            # A listed event that was compacted or erased no longer tells which key is unfinished.
            if offset > self._ahead.popleft():
                self._ahead.clear()
        elif self._ahead and sequence not in self._unfinished_earlier:
            self._finished_end = offset + 1
            return False
        self.unfinished[offset] = sequence, characters
        self.characters += characters
        return True

    def finish(self, offset: int) -> None:
        self.characters -= self.unfinished.pop(offset)[1]
        self._finished_end = max(self._finished_end, offset + 1)

    def uncommitted(self) -> tuple[int, str | None] | None:
        """The offset and metadata to commit, unless the coordinator has them."""
        commit = offset, metadata = next(iter(self.unfinished), self.position), self._metadata()
        is_new = offset > self.committed[0] or (metadata and commit != self.committed)
        return commit if is_new else None

    def _metadata(self) -> str | None:
        firsts: dict[Hashable, int] = {}
        for offset, (sequence, _) in self.unfinished.items():
            if offset < self._finished_end:
                firsts.setdefault(sequence, offset)
        if not (firsts and self._topic_id):
            return None
        offsets = [*firsts.values(), self._finished_end]
        text = f"{VERSION} {self._topic_id} {offsets[0]}"
        for earlier, later in pairwise(offsets):
            if len(text) < METADATA_CHARACTERS_MAX:
                text += f",{later - earlier}"
        return text
