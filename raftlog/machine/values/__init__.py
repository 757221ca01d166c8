"""The types that msgspec does not handle alone: pydantic's, sets, ambiguous unions, JSON values, paths and the like.

- `type_tree`: turns an annotation into a tree of `nodes`, or explains why the annotation is not supported.
- `models`: reads the declarations of pydantic's classes.
- `codec`: encodes and decodes the values of such a tree, without running any validator.
- `validation`: runs pydantic's validation, before a call enters the log.
- `limits`: which of pydantic's limits and validators run where.
- `validator_methods`: the validators that a plain class declares as methods.
- `durations`: the parameters that count milliseconds, and that callers write with a unit.
- `object_fields`: the fields of objects, and the data that an object would lose.
- `renames`: the fields, parameters and attributes that keep a former name in encodings.
- `conversions`: the values whose former type a function converts.
- `json_renames`: the former names of such fields in JSON.
- `unstored`: the rules for attributes that are no fields.
- `references`: finds the values that the running code can no longer reach.
- `field_values`: converts a value that a command stores to the declared type of its field.
- `caches`: cached properties and methods whose values last for one command.
- `cache_costs`: warns of the caches that take long to rebuild.
- `ordered_sets`: sets that every replica iterates in the same order.
"""
