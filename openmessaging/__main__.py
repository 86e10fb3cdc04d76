"""`python -m openmessaging` is `oms`."""

from openmessaging.cli import main

if __name__ == "__main__":
    main()
