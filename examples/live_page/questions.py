"""The questions of an audience, with their votes. The class has no events, and knows nothing of its watchers."""

from heapq import nlargest

from raftlog import Machine, Table, command, query


class Questions(Machine):
    """The number of votes for each question."""

    votes: Table[str, int]

    @command
    def vote(self, question: str) -> None:
        """Add a vote to a question, which may be new."""
        self.votes[question] = self.votes.get(question, 0) + 1

    @query
    def top(self) -> list[tuple[str, int]]:
        """Return the ten questions with the most votes."""
        return nlargest(10, self.votes.items(), key=lambda row: row[1])
