"""`ottla doctor`: reports problems of a cluster, and how to solve them. Each module has the checks of one subject."""

from .examination import examine, show_doctor
from .findings import ADVICE, ERROR, WARNING, DoctorFinding

__all__ = ["ADVICE", "ERROR", "WARNING", "DoctorFinding", "examine", "show_doctor"]
