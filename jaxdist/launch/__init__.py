"""Starting, monitoring and stopping local processes that form one multi-process JAX program.

Nothing here imports JAX.
"""
