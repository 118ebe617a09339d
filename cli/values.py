"""Converts the text of options and arguments to the types of their parameters.

typer would use pydantic, whose import slows down every command and stays in the memory of every node. pydantic also
has its own rules and messages: it accepts ``1.0`` as an integer, and rejects an argument that is not UTF-8.
typer has no public way to replace it, so setup.cfg allows only the minor version that this module was written for.
"""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import typer
from typer._coercion import RuntimeParam, TypeDescriptor
from typer._param_types import choice_as_str


def with_own_conversion(parameters: list[Any]) -> list[Any]:
    """Make these parameters of a typer command convert their values with this module, and return them."""
    for parameter in parameters:
        described = parameter.type_descriptor
        parameter._runtime_param = _Conversion(described.parameter_info, described.annotation)
    return parameters


class _Conversion(RuntimeParam):
    def _coerce_value(self, value: Any, param: Any, ctx: Any) -> Any:
        described = param.type_descriptor
        if not described.is_variadic:
            return _converted(value, described)
        if not value and param.default is None:
            return None
        return [_converted(item, described) for item in value]


def _converted(value: Any, described: TypeDescriptor) -> Any:
    """Convert one value, which is text or the parameter's default. Raises BadParameter."""
    kind, declared = described.item_type, described.parameter_info
    if declared.parser is not None:
        return declared.parser(value)
    if described.choices is not None:
        return _choice(choice_as_str(value), described.choices)
    if kind in (int, float):
        return _in_range(_number(value, kind), declared.min, declared.max)
    if kind is Path:
        return _readable_path(value)
    assert isinstance(value, kind), f"no conversion to {kind}"  # text, or a flag
    return value


def _choice(text: str, choices: Iterable[object]) -> object:
    by_text = {choice_as_str(choice): choice for choice in choices}
    if text not in by_text:
        raise typer.BadParameter(f"{text!r} is not one of {', '.join(map(repr, by_text))}.")
    return by_text[text]


def _number(value: str | float, kind: type[int | float]) -> float:
    try:
        return kind(value)
    except ValueError as error:
        raise typer.BadParameter(f"{value!r} is not a {'whole number' if kind is int else 'number'}.") from error


def _in_range(number: float, low: float | None, high: float | None) -> float:
    assert low is not None or high is None, "a maximum needs a minimum"
    if low is not None and high is not None and (number < low or number > high):
        raise typer.BadParameter(f"{number} is not from {low} to {high}.")
    if low is not None and number < low:
        raise typer.BadParameter(f"{number} is below {low}.")
    return number


def _readable_path(value: str | Path) -> Path:
    if os.path.exists(value) and not os.access(value, os.R_OK):
        raise typer.BadParameter(f"Path {typer.format_filename(value)!r} is not readable.")
    return Path(value)
