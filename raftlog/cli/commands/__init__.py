"""The built-in subcommands of `raftlog`, one module each.

`app` imports a module by the subcommand's name and uses its `command` attribute. These modules parse flags and
print results; most of the work is done in `raftlog.admin`. Each add-on has its own subcommands.
"""
