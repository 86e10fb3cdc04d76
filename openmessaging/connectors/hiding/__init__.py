"""Keeps the values that transforms hide from reaching a queue or a target.

A transform edits one record and knows a column only by its name. This package looks at a whole chain and a whole
definition, and stops the task where a hidden value would pass, or where it cannot tell. It uses these terms:

- A step *masks* a column (`mask_field`), or *removes* it (`exclude` and `include` of `replace_field`). Both *hide* it.
- A *trace* follows each column of a row through the steps. Every rule is decided from a trace.
- A *leak* is a way in which a hidden value passes: in the key, in a header or under another name.
"""
