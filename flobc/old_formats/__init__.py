"""All that this release knows of the data of earlier protocol versions. It has none of their consensus rules.

Signatures cover the stored bytes, so old data is read in place and never converted (CHAIN-40).

- ``changes``: what each protocol version has changed in the layouts, as data.
- ``layouts``: decodes old bytes to subclasses of today's classes, which encode to the same bytes again.
- ``model_digest``: how a model was hashed.
- ``contribution``: how the contribution statement divided a round's gain.
- ``names``: where the names of nodes were kept.
- ``studies``: which model a study delivered.
"""
