import pytest
import quipu


@pytest.fixture(scope="session")
def cluster():
    with quipu.LocalCluster(workers=2) as started:
        yield started
