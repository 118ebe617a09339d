"""Secrets that are written in settings are not stored by workers, and are never shown."""

import pytest

from ottla.client import ConfigError
from ottla.connect import Sink, secrets
from ottla.connect.secrets import hide, shown_settings
from ottla.connect.settings import configured
from ottla.connect.tasks.supervisor import ConnectorStatus
from ottla.connect.workers.properties import check_storable, checked
from ottla.connect.workers.statuses import Status

WRITTEN = [
    ("options", "sasl.username=me,sasl.password=hunter2"),
    ("options", '["a=b,c", "ssl.key.password=hunter2"]'),
    ("options", "sasl.oauthbearer.client.secret = hunter2"),
    ("sasl.jaas.config", 'PlainLoginModule required username="me" password="hunter2";'),
    ("headers", "Accept: text/plain,Authorization: Bearer hunter2"),
    ("headers", '["Accept: a,b", "X-Api-Key: hunter2"]'),
    ("headers", "Ocp-Key: hunter2"),
    ("headers", "Cookie: session=hunter2"),
    ("config", '{"db": [{"host": "h", "password": "hunter2"}]}'),
    ("config", '{"port": ${env:PORT}, "accessToken": "hunter2"}'),
    ("config", '{"headers": {"X-Key": "hunter2"}}'),
    ("config", '{"url": "mysql://me:hunter2@db/shop"}'),
    ("catalog_properties", '{"s3.secret-access-key": "hunter2"}'),
    ("url", "https://example.org/a?page=1&api_key=hunter2"),
    ("url", "https://example.org/a?key=hunter2"),
    ("url", "https://example.org/a?next=/b?sig=hunter2"),
    ("url", "postgresql://me:hunter2@${env:HOST}/shop"),
    ("url", "https://hunter2@example.org/a"),
    ("url", "https://hunter2:@example.org/a"),
    ("command", "tap-shop --token hunter2"),
    ("credentials", "access_key_id=${env:ID} secret_access_key=hunter2"),
    ("database.password", "hunter2"),
]


@pytest.mark.parametrize(("name", "value"), WRITTEN)
def test_a_secret_is_refused_unless_it_is_stored_and_is_never_shown(name: str, value: str) -> None:
    settings = {name: value}
    with pytest.raises(ConfigError, match="contains a secret") as refused:
        check_storable(settings, {})
    check_storable({**settings, "topic": "new"}, settings)
    status = Status(ConnectorStatus.FAILED, "w", None, f"refused {value}", value, value).without_secrets(settings)
    assert "hunter2" not in repr((str(refused.value), shown_settings(settings), status))
    referenced = {name: value.replace("hunter2", "${env:SECRET}")}
    check_storable(referenced, {})
    assert shown_settings(referenced) == referenced


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("options", "ssl.key.location=/k.pem,sasl.oauthbearer.token.endpoint.url=https://id.example.org:8443/t"),
        ("headers", "Accept: text/plain,Idempotency-Key: 1"),
        ("headers", "authorization,x-api-key"),
        ("config", '{"primary_key": "id", "use_token": true, "token_url": "https://id", "password": ""}'),
        ("signature", "github"),
        ("url", "https://example.org:8443/@me?mail=a@example.org&code=DE"),
        ("url", "http://[::1]:80/@me"),
        ("url", "postgresql://me@a:5432,b:5432/shop?application_name=a@b"),
        ("config", '{"auth": "basic", "bypass": "all"}'),
        ("columns", '{"password": "text"}'),
        ("transforms.r.renames", "password:hash"),
        ("url", "https://example.org/a?page_token={position}"),
    ],
)
def test_these_are_no_secrets(name: str, value: str) -> None:
    assert shown_settings({name: value}) == {name: value}


def test_a_stored_connector_runs_and_its_errors_are_masked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(secrets, "_known", set())
    stored = {
        "use": "http-sink",
        "topics": "t",
        "url": "http://127.0.0.1:1/",
        "headers": "Authorization: Bearer hunter2",
    }
    assert checked("hook", stored).make().headers == ["Authorization: Bearer hunter2"]
    assert hide("the token hunter2 has expired") == "the token *** has expired"


def test_a_table_of_settings_may_have_references(monkeypatch: pytest.MonkeyPatch) -> None:
    class Nested(Sink):
        properties: dict[str, str]

    monkeypatch.setattr(secrets, "_known", set())
    monkeypatch.setenv("SECRET", "hunter2")
    assert configured(Nested, {"properties": {"token": "${env:SECRET}"}}).properties == {"token": "hunter2"}


@pytest.mark.parametrize(
    ("name", "value", "where"),
    [
        ("url", "http://bob:hunter2/x+y=@example.org/", ""),
        ("url", "redis://:/hunter2@example.org/0", ""),
        ("url", "http://example.org/?code=hunter2hunter2hunter2", " in code"),
        ("url", "http://example.org/?a=b&page_token=hunter2", " in page_token"),
        ("headers", "Accept: a,X-Api-Key: hunter2", " in X-Api-Key"),
        ("config", '{"db": {"password": "hunter2"}}', " in password"),
        ("options", "password=hunter2-token=abcd", " in password"),
    ],
)
def test_a_refusal_names_the_parameter_and_no_part_of_the_secret(name: str, value: str, where: str) -> None:
    with pytest.raises(ConfigError) as refused:
        check_storable({name: value}, {})
    assert refused.value.args[0] == f"{name} contains a secret{where}."
