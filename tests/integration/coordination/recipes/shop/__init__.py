"""The parts of an application that the how-to leaves to its reader."""
