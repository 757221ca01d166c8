"""The decorators `@command` and `@query`, the `Method` objects that they create, and the encoding of calls.

When a `Machine` subclass is defined, each of its methods gets a `Call`, which validates the signature and holds the
encoders and decoders for arguments, results and errors.
"""

import copy
import inspect
import re
import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial, wraps
from types import MethodType, SimpleNamespace
from typing import (
    Annotated,
    Any,
    Concatenate,
    Generic,
    ParamSpec,
    Protocol,
    Self,
    TypeAlias,
    TypeVar,
    overload,
)

import msgspec
from msgspec.inspect import DateTimeType, Metadata, StructType

from raftlog.core.versions import KEEPS_VALUES, LEVEL, REQUIRES_UNITS
from raftlog.machine.call_layout import Layout, Part, has_fields, layout_of, outline_of
from raftlog.machine.errors import TAG_FIELD, MachineError, error_decoder, error_shapes, union_of
from raftlog.machine.invalid_defaults import ForbiddenDefaults, lenient_decoder
from raftlog.machine.result import check_result_size
from raftlog.machine.shard_key import ShardBy, ShardRule
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.machine.tracking.state import SLOT
from raftlog.machine.tracking.undo_log import running
from raftlog.machine.tracking.value_tree import form_of
from raftlog.machine.values.caches import with_limited_cache
from raftlog.machine.values.codec import ARGUMENTS, ARGUMENTS_IN_UTC, decoder, own_decoder, own_encoder
from raftlog.machine.values.durations import (
    DurationArguments,
    has_durations,
    is_duration,
    takes_duration_texts,
    to_milliseconds,
)
from raftlog.machine.values.models import default_of, is_field_info
from raftlog.machine.values.nodes import OBJECT_TYPES, CallerDefault, children, has_node
from raftlog.machine.values.object_fields import ObjectChecker
from raftlog.machine.values.renames import InvalidRename, RenamedFrom, renames_in, split_rename, with_rename
from raftlog.machine.values.serialization import (
    USER_ERRORS,
    MachineRefused,
    as_tuple,
    contains,
    has_post_init,
    has_private_fields,
    skips_unknown,
    split_call,
    why_unsupported,
    with_private_fields,
)
from raftlog.machine.values.type_tree import is_native, type_tree
from raftlog.machine.values.validation import ArgumentRules, has_rules
from raftlog.machine.values.value_encoders import (
    SORTED_LEVEL,
    ResultEncoder,
    has_order_or_offset,
    native_encoder,
)
from raftlog.util.annotations import hints_of, signature_of

Direct = ParamSpec("Direct")
"""A method's parameters as written, without `self`: what a caller in the same process passes."""
Wire = ParamSpec("Wire")
"""The parameters that a client passes: `Direct` without the context."""
P = ParamSpec("P")
S = TypeVar("S")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
"""A method's return type. It is covariant, so a method that returns `int` fits where `object` is expected."""
Merge: TypeAlias = Callable[[Any, list[Any]], Any]
ADAPTED = 1
"""The bit that a caller adds to a node's signature, for a call that it has rewritten for that signature."""


class Method(Generic[Direct, Wire, R_co]):  # noqa: UP046 - its variance cannot be inferred
    """A command or query of a state machine.

    On an instance it is an ordinary method: `Counter().add(3)` runs it. On the class it identifies the call:
    clients pass `Counter.add` to `client.call` or `encode_call`. Like a function, it can be pickled, and a subclass
    may call `Counter.add(self, 3)`.
    """

    def __init__(
        self,
        function: Callable[..., R_co],
        *,
        aliases: tuple[str, ...],
        errors: tuple[type[MachineError], ...],
        revision: int = 1,
        shard_by: ShardBy | None = None,
        merge: Merge | None = None,
        internal: bool | None = None,
    ) -> None:
        if isinstance(function, property | cached_property):
            raise MachineRefused(
                "a command or query is a method, and cannot be a property: remove one of the decorators"
            )
        self.function: Callable[..., R_co] = with_limited_cache(function)
        self.direct: Callable[..., R_co] | None = None
        """What a direct call runs in place of `function`, if the method's class has a `Store`, or it has `convert`."""
        self.convert: Callable[..., tuple[object, ...]] | None = None
        """Turns a Python caller's arguments into those to encode (`statemachines.conversions`)."""
        self.with_units: Callable[..., R_co] | None = None
        """A wrapper of `direct` that first converts durations such as "5s", or None if the method takes none."""
        self.name: str = function.__name__
        """The wire id."""
        self.aliases = aliases
        """The wire ids under which earlier versions of the class knew this method."""
        self.errors = errors
        self.revision = revision
        """A number that the author increments to approve a deliberate change of the method's behavior."""
        self.shard_by = shard_by
        self.merge = merge
        self.internal = internal
        """The option as declared. `public_methods` applies the default."""
        self.__doc__ = function.__doc__
        self.__name__ = function.__name__
        self.__signature__ = signature_of(function)
        """The signature as written, for `help` and editors."""
        self.__module__ = function.__module__
        self.__qualname__ = function.__qualname__
        self._owner: type[StateMachine] | None = None
        """The first state machine class that has this method."""
        self._classes: set[str] = set()

    @overload
    def __get__(self, instance: None, owner: type) -> Self: ...
    @overload
    def __get__(self, instance: object, owner: type) -> Callable[Direct, R_co]: ...
    def __get__(
        self, instance: object | None, owner: type
    ) -> Method[Direct, Wire, R_co] | Callable[Direct, R_co]:
        return self if instance is None else MethodType(self._function_for(instance), instance)

    def _function_for(self, machine: object) -> Callable[..., R_co]:
        """Return what a direct call runs. Within another call, that takes no further frame of the recursion limit."""
        if getattr(machine, "_raftlog_plan", None) is not None:
            state = getattr(machine, SLOT, None)
            if state is None or not (state.is_managed or running.state is state):
                return self._as_transaction
        return self.with_units or self.direct or self.function

    @cached_property
    def _as_transaction(self) -> Callable[..., R_co]:
        return as_transaction(self._run_directly, self)

    def _run_directly(self, /, *args: Any, **kwargs: Any) -> R_co:
        return (self.with_units or self.direct or self.function)(*args, **kwargs)

    def __call__(self, machine: object = None, /, *args: Direct.args, **kwargs: Direct.kwargs) -> R_co:
        """Run the method on a state machine, as `Base.add(self, 3)` does in a subclass.

        Raises:
            TypeError: the first argument is not a state machine, as in the mistake `client.call(Counter.add(3))`.
        """
        if isinstance(machine, StateMachine):
            return self._function_for(machine)(machine, *args, **kwargs)
        name, has_arguments = self.__qualname__, machine is not None or args or kwargs
        raise TypeError(
            f"{name} is called without a state machine instance: write "
            f"`client.call({name}{', ...' if has_arguments else ''})` to have a cluster run it, or call it "
            "on an instance"
        )

    def __reduce__(self) -> str:
        return self.__qualname__

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.function.__qualname__}>"

    @cached_property
    def call(self) -> Call:
        """The encoding of this method's calls. It is available once the class is fully defined."""
        if self._owner is None:
            raise MachineRefused(f"{self.function.__qualname__} does not belong to a subclass of Machine")
        return Call(self._owner, self)

    def check_direct_result(self, value: object) -> None:
        """Raise ValueError if a command that was called directly returns more than a node could send."""
        if value is None:
            return
        try:
            size = len(self.call.encode_result(value))
        except USER_ERRORS:  # a unit test may return a mock
            return
        check_result_size(self.call.where, size)

    def add_error(self, error: type[MachineError]) -> None:
        """Declare an error that raftlog itself raises in this method."""
        if error not in self.errors:
            self.errors = self.call.errors = (*self.errors, error)
            self.call.decode_error = error_decoder(self.errors, self.call.where)

    def without_conversion(self) -> Method[Direct, Wire, R_co]:
        """Return the method to call with arguments that are already converted. The node still checks them."""
        if not self.call.has_rules:
            return self
        _ = self.call.declaration  # computed once, and not by each copy
        twin = object.__new__(type(self))
        vars(twin).update(vars(self), call=copy.copy(self.call))
        twin.call.has_rules = False
        return twin


class CommandMethod(Method[Direct, Wire, R_co]):
    """A method that may change the state, and is therefore replicated through the log."""


class QueryMethod(Method[Direct, Wire, R_co]):
    """A method that only reads the state, and runs on a single node."""


class QueryWithErrors(QueryMethod[Direct, Wire, R_co]):
    """For type checkers, a query that declares errors. A watch yields those too."""


def as_transaction[R](
    function: Callable[..., R], method: Method[..., ..., Any] | None = None
) -> Callable[..., R]:
    """Wrap a hook, or the function of `method`, so that a direct call on a plain instance is a transaction."""
    original = function if method is None else method.function

    @wraps(original)
    def call(machine: object, /, *args: Any, **kwargs: Any) -> Any:
        from raftlog.machine.guards.plain_calls import call_directly

        return call_directly(function, machine, args, kwargs, method)

    for name in ("cache_clear", "cache_info"):
        if hasattr(original, name):
            setattr(call, name, getattr(original, name))
    return call


class _CommandDecorator:
    """The decorator that `@command(...)` returns."""

    def __init__(self, **options: Any) -> None:
        self._options = options

    @overload
    def __call__(
        self, function: Callable[Concatenate[S, Context, P], R]
    ) -> CommandMethod[Concatenate[Context, P], P, R]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[S, P], R]) -> CommandMethod[P, P, R]: ...
    def __call__(self, function: Callable[..., R]) -> CommandMethod[..., ..., R]:
        return CommandMethod(function, **self._options)


class _QueryDecorator:
    """The decorator that `@query(...)` returns."""

    def __init__(self, **options: Any) -> None:
        self._options = options

    def __call__(self, function: Callable[Concatenate[S, P], R]) -> QueryMethod[P, P, R]:
        return QueryMethod(function, **self._options)


class _QueryWithErrorsDecorator(Protocol):
    def __call__(self, function: Callable[Concatenate[S, P], R]) -> QueryWithErrors[P, P, R]: ...


@overload
def command[S, **P, R](
    function: Callable[Concatenate[S, Context, P], R], /
) -> CommandMethod[Concatenate[Context, P], P, R]: ...
@overload
def command[S, **P, R](function: Callable[Concatenate[S, P], R], /) -> CommandMethod[P, P, R]: ...
@overload
def command(
    *,
    aliases: Iterable[str] = (),
    errors: Iterable[type[MachineError]] = (),
    revision: int = 1,
    shard_by: ShardBy | None = None,
    internal: bool | None = None,
) -> _CommandDecorator: ...
def command(
    function: Callable[..., Any] | None = None,
    /,
    *,
    aliases: Iterable[str] = (),
    errors: Iterable[type[MachineError]] = (),
    revision: int = 1,
    shard_by: ShardBy | None = None,
    internal: bool | None = None,
) -> Any:
    """Declare a method as a command: it is replicated, and applied once and in the same order on every node.

    A command that raises changes nothing (see `Machine`). The first parameter after `self` may be `context: Context`,
    which clients do not pass.

    Arguments and results are encoded as MessagePack according to their annotations. `MachineRefused` is raised for
    `object`, a bare `list`, recursive types, `*args`, `**kwargs`, mutable defaults, coroutines and generators
    (`raftlog docs types`). Other rules for values:

    - Integers have 64 bits, and a limit in `msgspec.Meta` must be between `-(2**63)` and `2**63 - 1`.
    - A float keeps its exact bits, including NaN, and a `dict` its order. A `datetime` keeps its UTC offset, but only
      a pydantic model keeps its `ZoneInfo`. An offset with seconds, as before standard time, becomes UTC.
    - An object is sent as its declared fields, and arrives as the declared class. The client raises `TypeError` if
      that would lose data, as with a subclass that has more fields, or if `__post_init__` would change the object
      again. To accept several classes, annotate their union.
    - Prefer `x: int | None = None` to `x: int = None`. The short form works, but a timer must pass a valid value for
      such a parameter, and in a `NamedTuple` only the last fields can keep such a default.
    - Use `Annotated[str, ...]` in place of a subclass of `str`, and give a generic model its type arguments. Abstract
      models and SQLModel tables are rejected. raftlog runs an import of a type under `if TYPE_CHECKING:`.
    - JSON for a union is read as the first member that fits, unless it names the member, as in `{"$type": "Dog",
      "value": {...}}`. In a union of models, pydantic chooses.
    - Models, sets, JSON values, paths, time zones, addresses and ambiguous unions are encoded in Python, which is
      slower. A set is sorted for each iteration and each `pop`.
    - A node that lacks a time zone of your data stops applying until you update its `tzdata`.

    Rules for pydantic models:

    - The log stores field names, private attributes, extra fields and the zone of a datetime. `model_post_init` does
      not run again. Over HTTP, a model has pydantic's JSON, with its aliases and serializers, but an override of
      `model_dump` does not apply. A pydantic dataclass has the JSON of other dataclasses, and also accepts its aliases.
    - A validator runs once, when pydantic builds the model. Before a call enters the log, the node checks the limits
      of the model again, except those that a validator, a hook or an `__init__` of yours has followed.
    - Validators and serializers run on the node that serves an HTTP request, with that node's rights. Do not return a
      model whose serializer reads the files or URLs that a caller names.
    - If a validator or a dataclass generates an id, a repeated HTTP request with an `Idempotency-Key` gets
      `idempotency_key_reused`, although the first request was applied. Send the id yourself.

    Rules for partial updates:

    - In your own modules, `model_copy`, `model_construct`, `replace`, `evolve`, `_replace`, `setattr` and assignments
      to a model with nested objects convert each new value to its field's type. A nested dict needs all required
      fields. Other values are converted when the command returns.
    - Your own modules are that of the class, and those that its top-level imports reach.
    - If a mistyped value or an unknown field remains in the state, the command fails and changes nothing.

    Args:
        function: the method, when the decorator is used without parentheses.
        aliases: the method's former names.
        errors: the declared errors that the method may raise. Their subclasses count as declared too.
        revision: increment this when you fix the method, to approve that recorded calls now behave differently
            (`raftlog docs class-upgrades`).
        shard_by: the parameter that selects the shard, if the state machine is sharded (`raftlog docs sharding`).
            Also a field, as in `"order.user"`; several names, whose values must be in one shard; or a function
            that gets the arguments as attributes of one object, and returns a key or a list of keys.
        internal: whether only timers and handlers may call the command. A client's call fails, and OpenAPI and the
            console omit the command. By default, a command is internal if its name begins with an underscore, or if
            it overrides an internal command. Other commands and unit tests can still call the method directly.
            `check_machine` and `simulate` generate no calls of an internal command, but they run its timers.

    Example:
        class Counter(Machine):
            value: int = 0

            @command
            def add(self, amount: int) -> int:
                self.value += amount
                return self.value
    """
    decorator = _CommandDecorator(
        aliases=as_tuple(aliases),
        errors=as_tuple(errors),
        revision=revision,
        shard_by=shard_by,
        internal=internal,
    )
    return decorator if function is None else decorator(function)


@overload
def query[S, **P, R](function: Callable[Concatenate[S, P], R], /) -> QueryMethod[P, P, R]: ...
@overload
def query(
    *,
    aliases: Iterable[str] = (),
    revision: int = 1,
    shard_by: ShardBy | None = None,
    merge: Merge | None = None,
) -> _QueryDecorator: ...
@overload
def query(
    *,
    errors: Iterable[type[MachineError]],
    aliases: Iterable[str] = (),
    revision: int = 1,
    shard_by: ShardBy | None = None,
    merge: Merge | None = None,
) -> _QueryWithErrorsDecorator: ...
def query(
    function: Callable[..., Any] | None = None,
    /,
    *,
    aliases: Iterable[str] = (),
    errors: Iterable[type[MachineError]] = (),
    revision: int = 1,
    shard_by: ShardBy | None = None,
    merge: Merge | None = None,
) -> Any:
    """Declare a method as a query: it reads the state of one node, and its changes are undone when it returns.

    `errors`, `aliases`, `revision` and `shard_by` work as they do for `command`. With `merge`, a call that has no key
    runs in all shards of a sharded state machine, and returns `merge(arguments, results)`.

    A query is interrupted after about 2 s of processor time or 30 s in total, and its caller gets `MachineFault`. Like
    Ctrl-C, the interruption can arrive on any line, but it waits for C code, imports and lock operations to finish.

    If the query is still stuck in C code after 31 s, the state machine continues on a new thread, and `raftlog status`
    names the query until the old thread ends. An `SqlMachine` is also rebuilt from its snapshot and the log. With 8
    such threads, the node rejects further calls of the stuck method until a thread ends or the node restarts.

    Example:
        class Counter(Machine):
            value: int = 0

            @query
            def get(self) -> int:
                return self.value
    """
    decorator = _QueryDecorator(
        aliases=as_tuple(aliases), errors=as_tuple(errors), revision=revision, shard_by=shard_by, merge=merge
    )
    return decorator if function is None else decorator(function)


class Call:
    """The encoding of one method's calls: an array of the wire id and the arguments in the order of declaration."""

    def __init__(self, owner: type[StateMachine], method: Method[..., ..., Any]) -> None:
        self.where = f"{owner.__name__}.{method.name}"
        self.owner = owner.name
        """The name of the class that defines the method. Clients route calls by this name."""
        self.classes = method._classes
        """The names of all known classes that have the method. Unrelated classes may share a plain mixin."""
        self.version: int = owner.version
        """The version of the class that defines the method."""
        self.is_query = isinstance(method, QueryMethod)
        # Validate the signature first, so that a mistake surfaces when the class is defined and not on a node.
        function = method.function
        parameters = list(method.__signature__.parameters.values())
        if not parameters:
            raise MachineRefused(f"{self.where} has no parameters: add `self` as the first one")
        del parameters[0]
        hints = _hints(owner, function, self.where)
        self.takes_context = bool(parameters) and hints.get(parameters[0].name) is Context
        if self.takes_context:
            if isinstance(method, QueryMethod):
                raise MachineRefused(
                    f"{self.where} is a query and takes a context: only commands run at a log time"
                )
            parameters = parameters[1:]
        for parameter in parameters:
            _check_parameter(self.where, parameter, hints)
        renames = _take_renames(self.where, parameters, hints)
        parameters = _without_field_infos(parameters, hints)
        _inherit_units(owner, method.name, hints)
        hints |= {name: with_rename(hints[name], rename) for name, rename in renames.items()}
        self.result_type = _result_type(self.where, function, hints)
        self.signature = method.__signature__.replace(parameters=parameters)
        """The signature that clients see, without `self` and the context."""
        self.names = tuple(parameter.name for parameter in parameters)
        self.required = sum(parameter.default is inspect.Parameter.empty for parameter in parameters)
        self.ids = (method.name, *method.aliases)
        if len(set(self.ids)) < len(self.ids):
            raise MachineRefused(f"{self.where} has the same name or alias twice: {', '.join(self.ids)}")
        # Each name or alias gets a struct that is tagged with it, so one decoder can both dispatch and validate.
        fields = [_field(parameter, hints) for parameter in parameters]
        self.shapes: tuple[type[msgspec.Struct], ...] = tuple(
            msgspec.defstruct(
                wire_id,
                fields,
                array_like=True,
                tag=wire_id,
                tag_field=TAG_FIELD,
                frozen=True,
                forbid_unknown_fields=True,
            )
            for wire_id in self.ids
        )
        self.is_native = is_native(self.shapes[0])
        """Whether msgspec alone encodes the arguments."""
        self.own_decoders: dict[str, Callable[[bytes], Any]] = {
            wire_id: decode
            for wire_id, shape in zip(self.ids, self.shapes, strict=True)
            if (decode := own_decoder(shape, ARGUMENTS))
        }
        """The decoder for each wire id; empty if msgspec alone decodes the arguments."""
        self.decode = self.own_decoders.get(method.name) or msgspec.msgpack.Decoder(self.shapes[0]).decode
        """Decodes a call that uses the method's current name."""
        self.decode_any_name = calls_decoder([self]) if method.aliases else self.decode
        tree = type_tree(self.shapes[0])
        assert isinstance(tree, StructType), "a call is a struct"
        self.parameters = tree.fields
        self.durations = DurationArguments(tree.fields) if takes_duration_texts(tree) else None
        self.has_rules = has_rules(tree)
        """Whether pydantic has limits or validators for the arguments."""
        self.rules = ArgumentRules(tree)
        self.shard_rule = (
            None if method.shard_by is None else ShardRule(self.where, self.shapes[0], method.shard_by)
        )
        self.merge = method.merge
        self._convert = method.convert
        # Arguments: objects need a check for data loss, and forbidden defaults must be omitted.
        self.skips_unknown = any(skips_unknown(hints[name]) for name in self.names)
        has_objects = any(contains(hints[name], OBJECT_TYPES) for name in self.names)
        self.has_datetimes = has_node(tree, DateTimeType)
        needs_encoder = has_objects or self.has_datetimes or not self.is_native
        self._objects = ArgumentEncoder(self.shapes[0]) if needs_encoder else None
        self._encode: Callable[[Any], bytes] = (
            msgspec.msgpack.encode if self._objects is None else self._objects.encode
        )
        self._encode_with_defaults = self._encode
        self.forbidden_defaults = ForbiddenDefaults(self.shapes[0])
        if self.forbidden_defaults:
            self._encode = partial(self.forbidden_defaults.encode, encode_call=self._encode)
        # Running the method, and encoding its results and errors.
        self.run = _positional(function, parameters)
        if self.durations is not None and self.takes_context and has_durations(tree):
            method.with_units = _requiring_units(method, self.durations)
            if method.convert is None:  # ready-made methods pass no duration on
                self.run = partial(_run_with_durations, self.run, self.durations)
        self.errors = method.errors
        self.has_hidden_fields = has_private_fields(self.result_type)
        """Whether results have private fields, which msgspec would omit."""
        self._function = function
        self._results = ResultEncoder(self.result_type)
        self.has_native_result = self._results.is_native
        self.result_shortcut = self._results.shortcut
        self.decode_result = lenient_decoder(self.result_type)
        self.decode_error = error_decoder(method.errors, self.where)

    @cached_property
    def layout(self) -> Layout:
        """How calls with the method's current name are encoded."""
        return layout_of(type_tree(self.shapes[0]))

    @cached_property
    def signature_hash(self) -> int:
        """A hash of the parameters, with their types and defaults (`raftlog.machine.releases.call_signatures`)."""
        return signature_in(self.layout)

    @cached_property
    def outputs(self) -> tuple[Part, ...]:
        """The outlines of the method's result, and of its errors by name."""
        errors = sorted(error_shapes(self.errors).items())
        return tuple(
            outline_of(type_tree(kind), name) for name, kind in (("result", self.result_type), *errors)
        )

    @cached_property
    def full_signature(self) -> int:
        """A hash of the parameters, and of the fields within the result and the errors."""
        return signature_in(self.layout, self.outputs)

    @cached_property
    def declaration(self) -> bytes:
        """The method's row in `ClientFrame.signatures`."""
        return declaration_of(self.ids[0], self.full_signature)

    def explain_mismatch(self, parts: Sequence[object] | None, error: Exception) -> str:
        """Explain a decoding error in terms of the method's parameters. `parts` is the call as an array, or None."""
        signature = f"{self.where}({', '.join(self.names)})"
        count = len(parts) - 1 if parts else len(self.names)
        if not self.required <= count <= len(self.names):
            return f"{signature} got {count} argument{'s' if count != 1 else ''}"
        text = re.sub(r" \(byte \d+\)", "", str(error))  # byte offsets mean nothing to the caller
        return f"{signature}: {self._with_names(text)}"

    def _with_names(self, text: str) -> str:
        for position, name in enumerate(self.names, 1):
            text = text.replace(f"`$[{position}]", f"`{name}")
        return text

    def reject_unknown_fields(self, arguments: Mapping[str, object]) -> None:
        """Raise ValueError if encoding and decoding would drop any part of these arguments."""
        if self._objects and (why := self._objects.find_data_loss(SimpleNamespace(**arguments))) is not None:
            raise ValueError(f"{self.where}: {why}")

    def result_mismatch_error(self, error: ValueError) -> Exception:
        """Return the exception for a result that does not match the method's return annotation."""
        return msgspec.ValidationError(
            f"{self.where} has run, and answered what its annotation does not promise: {error}. If the nodes have "
            "another version of the class, use that version"
        )

    def encode(self, /, *args: Any, **kwargs: Any) -> bytes:
        """Encode a call with a Python caller's arguments.

        Raises:
            TypeError: arguments are missing or surplus, cannot be encoded, or would arrive changed.
        """
        try:
            if self.durations is not None:
                args, kwargs = self.durations.convert(args, kwargs, to_milliseconds)
            if self._convert is not None:
                return self._encode(self.shapes[0](*self._convert(*args, **kwargs)))
            return self._encode(self.shapes[0](*args, **kwargs))
        except (TypeError, OverflowError, UnicodeEncodeError) as error:
            raise self._cannot_encode(error) from None

    def as_decoded(self, /, *args: Any, **kwargs: Any) -> tuple[Any, ...]:
        """Return all of a Python caller's arguments by position, as `encode_decoded` takes them."""
        if self.durations is not None:
            args, kwargs = self.durations.convert(args, kwargs, to_milliseconds)
        if self._convert is not None:
            args, kwargs = self._convert(*args, **kwargs), {}
        return msgspec.structs.astuple(self.shapes[0](*args, **kwargs))

    def encode_decoded(self, /, *args: Any, **kwargs: Any) -> bytes:
        """Encode a call like `encode`, from arguments as the method gets them, in which a duration is an integer."""
        try:
            return self._encode(self.shapes[0](*args, **kwargs))
        except (TypeError, OverflowError, UnicodeEncodeError) as error:
            raise self._cannot_encode(error) from None

    def encode_validated(self, /, *args: Any, **kwargs: Any) -> bytes:
        """Convert a Python caller's arguments by pydantic's rules, check all arguments, and encode the call.

        Raises:
            InvalidValue: an argument breaks a rule.
            TypeError: as for `encode`.
        """
        try:
            arguments = self.shapes[0](*args, **kwargs)
        except TypeError as error:
            raise self._cannot_encode(error) from None
        body = self.encode(*self.rules.convert(arguments))
        try:
            decoded = self.decode(body)
        except ValueError, LookupError:  # the node explains the mismatch
            return body
        self.rules.check(decoded)
        return body

    def encode_at(self, level: int, args: Sequence[Any]) -> bytes:
        """Encode a call for a feature level, without omitting defaults.

        A timer's call is replicated, so no release may change these bytes.
        """
        encode = self._encode_with_defaults if level >= KEEPS_VALUES else self._encode_in_utc
        try:
            return encode(self.shapes[0](*args))
        except (TypeError, OverflowError, UnicodeEncodeError) as error:
            raise self._cannot_encode(error) from None

    @cached_property
    def _encode_in_utc(self) -> Callable[[Any], bytes]:
        return ArgumentEncoder(self.shapes[0], keeps_offsets=False).encode

    def in_utc(self, body: bytes) -> bytes:
        """Return an encoded call with its datetimes in UTC, or as it is if the call does not decode."""
        with suppress(*USER_ERRORS):
            return self._encode_in_utc(self.decode(body))
        return body

    def normalized(self, body: bytes) -> bytes:
        """Return bytes that are equal for two encoded calls whose arguments compare equal, whatever their order."""
        if self._normalizer is not None:
            with suppress(*USER_ERRORS):
                return self._normalizer.encode(self.decode(body), SORTED_LEVEL)
        return body

    @cached_property
    def _normalizer(self) -> ResultEncoder | None:
        return ResultEncoder(self.shapes[0]) if has_order_or_offset(self.shapes[0]) else None

    def encode_result(self, result: object, level: int = LEVEL) -> bytes:
        """Encode the method's return value.

        Raises:
            TypeError: the value has no encoding. The method has already returned, so the message names its line.
        """
        try:
            return self._results.encode(result, level)
        except TypeError as error:
            code = getattr(inspect.unwrap(self._function), "__code__", None)
            place = "" if code is None else f" ({code.co_filename}, line {code.co_firstlineno})"
            raise TypeError(
                f"{self.where}{place} has run, but its result cannot be encoded: {error}. Return the annotated "
                "type, such as list(...) of a view, deque or generator"
            ) from None

    def _cannot_encode(self, error: Exception) -> TypeError:
        hint = ": convert it to the type that is annotated" if str(error).endswith("is unsupported") else ""
        return TypeError(f"{self.where}: {self._with_names(str(error))}{hint}")


def signature_in(layout: Layout, outputs: Iterable[Part] = ()) -> int:
    """Return the signature of a method with this layout: an even number of 31 bits, which no alias changes."""
    parts = (*layout.parts, *filter(has_fields, outputs))
    return max(zlib.crc32(msgspec.msgpack.encode(parts)) >> 1 & ~ADAPTED, 4)


def declaration_of(name: str, signature: int) -> bytes:
    """Return a row of `ClientFrame.signatures`."""
    return msgspec.msgpack.encode((name, signature))


class _NoCall(msgspec.Struct, array_like=True, tag="", forbid_unknown_fields=True):
    """The type that a decoder without methods decodes to. It matches no call, because no method has an empty name."""


class _CallName(msgspec.Struct, array_like=True):
    wire_id: str


read_call_name = msgspec.msgpack.Decoder(_CallName).decode


def calls_decoder(calls: Sequence[Call]) -> Callable[[bytes], Any]:
    """Return a function that decodes a call of any of these methods, and raises ValueError for other bytes."""
    shapes = tuple(shape for call in calls if not call.own_decoders for shape in call.shapes)
    native: Callable[[bytes], Any] = msgspec.msgpack.Decoder(union_of(shapes) if shapes else _NoCall).decode
    own: dict[str, Callable[[bytes], Any]] = {
        wire_id: decode for call in calls for wire_id, decode in call.own_decoders.items()
    }
    if not own:
        return native
    return lambda body: own.get(read_call_name(body).wire_id, native)(body)


def _take_renames(
    where: str, parameters: Sequence[inspect.Parameter], hints: dict[str, Any]
) -> dict[str, RenamedFrom]:
    """Return the renames of a method's parameters, and remove them from `hints`."""
    try:
        renames = renames_in({parameter.name: hints[parameter.name] for parameter in parameters})
    except InvalidRename as error:
        raise MachineRefused(f"{where} has a wrong rename: the parameter {error}") from None
    hints.update({name: split_rename(hints[name])[0] for name in renames})
    return renames


def _without_field_infos(
    parameters: Sequence[inspect.Parameter], hints: dict[str, Any]
) -> list[inspect.Parameter]:
    """Rewrite `cents: int = Field(1, gt=0)` as `cents: Annotated[int, Field(gt=0)] = 1`, which changes `hints`."""
    rewritten = list[inspect.Parameter]()
    for parameter in parameters:
        if not is_field_info(info := parameter.default):
            rewritten.append(parameter)
            continue
        hints[parameter.name] = Annotated[(hints[parameter.name], None, *info.metadata)]
        default, factory = default_of(info)
        if type(default).__hash__ is None:
            factory = partial(copy.deepcopy, default)
        if factory is msgspec.NODEFAULT is default and any(p.default is not p.empty for p in rewritten):
            factory = CallerDefault(partial(_missing_argument, parameter.name))
        if factory is not msgspec.NODEFAULT:
            default = msgspec.field(default_factory=factory)
        rewritten.append(
            parameter.replace(default=parameter.empty if default is msgspec.NODEFAULT else default)
        )
    return rewritten


def _inherit_units(owner: type, name: str, hints: dict[str, Any]) -> None:
    """Make `ttl: int` a duration if it is one in the method that it overrides, which changes `hints`."""
    for base in owner.__mro__[1:]:
        if isinstance(overridden := vars(base).get(name), Method) and overridden._owner not in (None, owner):
            for field in overridden.call.parameters:
                if mark := next(filter(is_duration, (field.type, *children(field.type))), None):
                    assert isinstance(mark, Metadata)
                    meta = msgspec.Meta(extra=mark.extra)
                    if hints.get(field.name) is int:
                        hints[field.name] = Annotated[int, meta]
                    elif hints.get(field.name) == int | None:
                        hints[field.name] = Annotated[int, meta] | None
            return


def _requiring_units[R](method: Method[..., ..., R], durations: DurationArguments) -> Callable[..., R]:
    """Wrap a command for direct calls, so that it takes durations as a client does."""
    context_name = list(method.__signature__.parameters)[1]

    @wraps(method.function)
    def call(machine: object, /, *args: Any, **kwargs: Any) -> R:
        function = method.direct or method.function
        context = args[0] if args else kwargs.get(context_name)
        if not isinstance(context, Context) or context.level < REQUIRES_UNITS:
            return function(machine, *args, **kwargs)
        head, (rest, kwargs) = args[:1], durations.convert(args[1:], kwargs, context._to_milliseconds)
        if method.convert is not None:
            return function(machine, *head, *rest, **kwargs)
        with context._receiving(durations.found_in(rest, kwargs)):
            return function(machine, *head, *rest, **kwargs)

    return call


def _run_with_durations(
    run: Callable[..., Any], durations: DurationArguments, machine: object, context: Context, *args: Any
) -> Any:
    with context._receiving(durations.found_in(args, {})):
        return run(machine, context, *args)


def _missing_argument(name: str) -> None:
    raise TypeError(f"Missing required argument {name!r}")


def _hints(owner: type, function: Callable[..., Any], where: str) -> dict[str, Any]:
    try:
        return hints_of(function, dict(vars(owner)), include_extras=True)
    except NameError as error:
        raise MachineRefused(
            f"{where} has an annotation that cannot be resolved: {error}. "
            "Define or import its types above the state machine"
        ) from None


def _check_parameter(where: str, parameter: inspect.Parameter, hints: Mapping[str, Any]) -> None:
    text = f"parameter '{parameter.name}' of {where}"
    if parameter.kind in (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD):
        raise MachineRefused(
            f"{text} takes any number of arguments: name each one, or take a list or dict. If it belongs to a "
            "decorator, use functools.wraps there"
        )
    if parameter.name not in hints:
        raise MachineRefused(f"{text} has no annotation: its type is its encoding")
    if hints[parameter.name] is Context:
        raise MachineRefused(f"{text} is the context, which must be the first parameter after self")
    if (why := why_unsupported(hints[parameter.name])) is not None:
        raise MachineRefused(f"{text} {why}")
    default = parameter.default
    may_change = isinstance(default, msgspec.Struct) and not default.__struct_config__.frozen
    if default is not inspect.Parameter.empty and (may_change or type(default).__hash__ is None):
        raise MachineRefused(
            f"{text} has a mutable default, which would be shared state: use None or a tuple"
        )


def _result_type(where: str, function: Callable[..., Any], hints: Mapping[str, Any]) -> Any:
    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        raise MachineRefused(
            f"{where} is a coroutine or generator: commands and queries must be plain functions"
        )
    if "return" not in hints:
        raise MachineRefused(
            f"the result of {where} has no annotation: its type is its encoding (None for nothing)"
        )
    if (why := why_unsupported(hints["return"])) is not None:
        raise MachineRefused(f"the result of {where} {why}")
    return hints["return"]


def _field(parameter: inspect.Parameter, hints: Mapping[str, Any]) -> Any:
    if parameter.default is inspect.Parameter.empty:
        return parameter.name, hints[parameter.name]
    return parameter.name, hints[parameter.name], parameter.default


def _positional(function: Callable[..., Any], parameters: list[inspect.Parameter]) -> Callable[..., Any]:
    """Wrap a function so that it takes its keyword-only parameters by position, as they arrive from the wire."""
    named = tuple(p.name for p in parameters if p.kind is inspect.Parameter.KEYWORD_ONLY)
    if not named:
        return function
    count = len(named)

    def run(*args: Any) -> Any:
        return function(*args[:-count], **dict(zip(named, args[-count:], strict=True)))

    return run


class ArgumentEncoder:
    """Encodes calls whose arguments may contain objects, and rejects objects that would arrive changed."""

    def __init__(self, shape: type[msgspec.Struct], *, keeps_offsets: bool = True) -> None:
        """Create the encoder. `shape` is a struct with a field for each parameter."""
        own = own_encoder(
            shape, ARGUMENTS if keeps_offsets else ARGUMENTS_IN_UTC
        )  # it finds data loss itself
        fields = () if own else msgspec.structs.fields(shape)
        checkers = ((field.name, ObjectChecker.of(field.type)) for field in fields)
        self._checkers = [(name, objects) for name, objects in checkers if objects]
        self._encode = own or (_encode_whole if has_private_fields(shape) else msgspec.msgpack.encode)
        if own is None and keeps_offsets and contains(shape, DateTimeType):
            own = self._encode = native_encoder(shape)
        self._own_encoder = own
        self._decode = decoder(shape, ARGUMENTS) if has_post_init(shape) else None

    def encode(self, call: msgspec.Struct) -> bytes:
        """Encode a call.

        Raises:
            TypeError: an object would lose or change data on its way to the node. The message says why.
        """
        if (why := self.find_data_loss(call)) is not None:
            raise TypeError(why)
        body = self._encode(call)
        if self._decode is not None and changes_when_decoded(self._decode, body, self._own_encoder):
            raise TypeError(f"an argument {CHANGES_WHEN_DECODED}")
        return body

    def find_data_loss(self, call: object) -> str | None:
        """Describe the first argument that would not arrive intact, or return None.

        `call` has the arguments as attributes.
        """
        for name, objects in self._checkers:
            if (why := objects.find_data_loss(getattr(call, name, None))) is not None:
                return f"argument '{name}' {why}"
        return None


CHANGES_WHEN_DECODED = (
    "changes when it is made again of its fields, as it is where it arrives: let its __post_init__ leave alone what it "
    "has changed once"
)


def changes_when_decoded(
    decode: Callable[[bytes], Any], body: bytes, encode: Callable[[Any], bytes] | None = None
) -> bool:
    """Return whether an encoded call or result contains an object that decoding changes, as `__post_init__` may do."""
    try:
        reencoded = (encode or _encode_whole)(value := decode(body))
    except ValueError:  # the receiver will reject the body
        return False
    if reencoded == body:
        return False
    sent, arrived = _split_body(body), _split_body(reencoded)
    if sent == arrived:  # 3 may arrive as 3.0
        return False
    # `omit_defaults` leaves out an empty list or dict, but not the tracked container that a state has in its place.
    return not (_omits_defaults(value) and _lacks_only_defaults(sent, arrived))


def _omits_defaults(value: Any) -> bool:
    """Return whether a value contains a struct with `omit_defaults`."""
    if isinstance(value, msgspec.Struct) and value.__struct_config__.omit_defaults:
        return True
    cls: type = type(value)
    return (form := form_of(cls)) is not None and any(map(_omits_defaults, form.parts(value)))


def _lacks_only_defaults(sent: Any, arrived: Any) -> bool:
    """Return whether two untyped values are equal, except for the fields that an empty container has kept in `sent`."""
    if isinstance(sent, dict) and isinstance(arrived, dict):
        return arrived.keys() <= sent.keys() and all(
            _lacks_only_defaults(item, arrived[key]) if key in arrived else item in ([], {})
            for key, item in sent.items()
        )
    if isinstance(sent, list) and isinstance(arrived, list):  # an `array_like` struct omits its last fields
        is_whole = len(sent) == len(arrived) or (len(sent) > len(arrived) and sent[-1] in ([], {}))
        return is_whole and all(map(_lacks_only_defaults, sent, arrived))
    return bool(sent == arrived)


def _encode_whole(value: object) -> bytes:
    return msgspec.msgpack.encode(with_private_fields(value))


def _split_body(body: bytes) -> object:
    return split_call(msgspec.msgpack.encode([msgspec.Raw(body)]))
