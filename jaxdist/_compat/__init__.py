"""Keeps programs working that were written for an earlier release.

`table` lists every old name with its replacement, and the other modules apply it. Importing this
package needs only the standard library.
"""
