"""Leaders with real libraries, which `test_cut_off.py` cuts off. Each module is a program, and names its election."""
