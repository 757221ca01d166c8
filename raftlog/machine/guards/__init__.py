"""Rules for users' classes, which reject or undo what would make replicas differ.

- `class_check`: rejects a class whose state a restart would lose, and warns of other mistakes.
- `isolation`: gives the user's code the same interpreter settings on every thread.
- `partial_updates`, `state_classes`: convert what `model_copy`, `replace` and `setattr` put into the state's objects.
- `plain_calls`: makes a direct call on a plain instance, as in a unit test, a transaction.
"""
