"""The features that SQLAlchemy's compliance suite may test. Only the suite's own process imports this module."""

from sqlalchemy.testing import exclusions
from sqlalchemy.testing.requirements import SuiteRequirements

UNSUPPORTED = (
    "schemas",
    "cross_schema_fk_reflection",
    "temporary_tables",
    "temporary_views",
    "temp_table_names",
    "temp_table_reflection",
    "has_temp_table",
)
"""The features that need `attach` or temporary tables, which `help(dbapi)` lists as rejected."""

NOT_IN_SQLITE = (
    "implicitly_named_constraints",
    "parens_in_union_contained_select_w_limit_offset",
    "parens_in_union_contained_select_wo_limit_offset",
)

OPTIONAL = """
    autocommit check_constraint_reflection computed_columns computed_columns_reflect_persisted
    computed_columns_stored computed_columns_virtual ctes ctes_with_update_delete ctes_with_values date_historic
    datetime_historic datetime_literals dbapi_lastrowid except_ expression_server_defaults
    fk_constraint_option_reflection_ondelete_restrict fk_constraint_option_reflection_onupdate_restrict
    float_or_double_precision_behaves_generically foreign_key_constraint_name_reflection
    foreign_key_constraint_option_reflection_ondelete foreign_key_constraint_option_reflection_onupdate
    index_ddl_if_exists indexes_check_column_order indexes_with_expressions infinity_floats
    inline_check_constraint_reflection intersect isolation_level json_type legacy_unconditional_json_extract
    nvarchar_types percent_schema_names reflects_pk_names reflect_table_options
    regexp_match repeated_column_foreign_keys savepoints
    server_defaults skip_autocommit_rollback supports_bitwise_and supports_bitwise_not supports_bitwise_or
    supports_bitwise_shift table_ddl_if_exists timestamp_microseconds tuple_in unicode_ddl update_from views
    window_functions
"""
"""The features of SQLite that the suite tests only on request."""


class Requirements(SuiteRequirements):
    """SQLite's features, except for the `UNSUPPORTED` ones."""


for name in (*OPTIONAL.split(), *UNSUPPORTED, *NOT_IN_SQLITE):
    rule = exclusions.closed if name in UNSUPPORTED + NOT_IN_SQLITE else exclusions.open
    setattr(Requirements, name, property(lambda _, rule=rule: rule()))
