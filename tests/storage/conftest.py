from tests.storage.stand_in import bucket  # noqa: F401
