"""The bundled digits with any federated algorithm: 30 non-IID clients, 10 per round.

Command:   jaxdist train --config federated_digits --workdir runs/federated_digits
Others:    jaxdist train --config federated_digits --algorithm scaffold
           --workdir runs/federated_scaffold
Hardware:  2 CPU cores
Time:      about 3 s of training, 16 s of CPU time in all
Expected:  see "Algorithms on the digits" in experiments/RESULTS.md
Source:    all hyper-parameters but the algorithms' defaults are ours, see settings.thirty_clients
"""

from jaxdist.recipes.base import federated_digits
from jaxdist.recipes.settings import thirty_clients

algorithms = thirty_clients()
config = federated_digits("fedavg")
