"""What pydantic's classes and annotations are stored as, and what is refused."""

import dataclasses
import json
from collections.abc import Callable, Sequence
from datetime import timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from typing import Annotated
from zoneinfo import ZoneInfo

import cattrs
import pydantic
import pytest
from cattrs.gen import override
from pydantic import (
    AnyUrl,
    BaseModel,
    Field,
    HttpUrl,
    ImportString,
    PositiveInt,
    Secret,
    SecretBytes,
    SecretStr,
)

from durable_queue._core.util import json_text
from durable_queue._core.values.codec import decode_result
from durable_queue.serialization import encode_result, make_converter
from tests.helpers.payload_samples import (
    NAIVE,
    NOON,
    SECRET,
    Color,
    Point,
    arrived,
    codec_of,
    refusal,
    undecodable,
)
from tests.integrations.pydantic.samples import (
    LOGIN,
    PAGE,
    PAGE_TEXT,
    URL,
    Aliased,
    Box,
    Branch,
    Cat,
    Dog,
    Doubled,
    Home,
    Host,
    Login,
    Open,
    Page,
    Pages,
    Pet,
    Private,
    Stay,
    Strict,
    Tree,
    Version,
    Visit,
    holder,
)

NOON_TEXT = '"2030-01-01T12:00:00.000005+00:00"'
POINT_TEXT = '{"x":1,"y":0.0}'
FORMS = [
    (Page, PAGE, PAGE_TEXT),
    (dict[str, list[Page | None]], {"a": [PAGE, None]}, f'{{"a":[{PAGE_TEXT},null]}}'),
    (Login, LOGIN, f'{{"note":"kept","password":"{SECRET}","user_name":"ann"}}'),
    (
        Aliased,
        Aliased(firstName="a", homes=[{}, {"city": "b"}], old=3),
        '{"age":3,"city":"b","first_name":"a"}',
    ),
    (
        Strict,
        Strict(
            at=NOON,
            wait=timedelta(0, 1),
            blob=b"\xff",
            price=Decimal("1.50"),
            names=set("cab"),
            color=Color.RED,
            row=[0.5],
        ),
        f'{{"at":{NOON_TEXT},"blob":"/w==","color":"red","names":["a","b","c"],"price":"1.50","row":[0.5],"wait":1000000}}',
    ),
    (list[Pet], [Dog(), Cat()], '[{"kind":"dog"},{"kind":"cat"}]'),
    (Home, Home(pets=[Dog()]), '{"pets":[{"kind":"dog"}]}'),
    (
        list[Page | Tree | Point | str],
        [PAGE, Tree(), Point(1), "a"],
        f'[{PAGE_TEXT},{{"branches":[]}},{POINT_TEXT},"a"]',
    ),
    (Box[Page], Box[Page](item=PAGE), f'{{"item":{PAGE_TEXT}}}'),
    (Box[Page], Box(item=PAGE), f'{{"item":{PAGE_TEXT}}}'),
    (Pages | Page, Pages([PAGE]), f"[{PAGE_TEXT}]"),
    (Tree, Tree(branches=[Branch(tree=Tree())]), '{"branches":[{"tree":{"branches":[]}}]}'),
    (Open, Open(data={"a": [1, True]}, more=[2]), '{"data":{"a":[1,true]},"more":[2]}'),
    (
        Host,
        Host(ip=IPv4Address("192.0.2.1"), tags="a,b", token="YQ==", key=SecretStr("k")),
        '{"address":"192.0.2.1","key":"k","tags":"a,b","token":"YQ=="}',
    ),
    (Version, Version.model_validate("1.2"), '"1.2"'),
    (
        Visit | Stay,
        Visit(**{"for": timedelta(0, 1)}, url=URL),
        '{"url":"https://example.org/","wait":1000000}',
    ),
    (HttpUrl | None, URL, '"https://example.org/"'),
    (AnyUrl, AnyUrl("s3://a/b"), '"s3://a/b"'),
    (SecretStr, SecretStr("a"), '"a"'),
    (SecretBytes, SecretBytes(b"\xff"), '"/w=="'),
    (pydantic.AwareDatetime, NOON, NOON_TEXT),
    # Outside a model nothing checks a constraint, so an earlier release may have stored such a value.
    (list[PositiveInt | None], [0, None], "[0,null]"),
    (pydantic.Base64Bytes, b"\xff", '"/w=="'),
    (Annotated[list[Point], Field(min_length=1, examples=[[]])], [Point(1)], f"[{POINT_TEXT}]"),
]


@pytest.mark.parametrize(("hint", "value", "text"), FORMS)
def test_a_value_has_one_form_as_a_field_and_as_a_result(hint, value, text):
    """S1.11, S2.2, S5.1: by field name, with secrets and excluded fields, and it comes back equal."""
    kind = holder(hint)
    codec, as_result = codec_of(kind), encode_result(make_converter(), value)

    assert codec.encode(kind(value)) == f'{{"x":{text}}}'
    assert codec.decode(f'{{"x":{text}}}') == kind(value)
    assert json_text.plain_text(as_result) == text
    assert decode_result(make_converter(), as_result) == value


def test_a_secret_that_holds_a_model_has_to_be_declared():
    """S2.2."""
    kind = holder(Secret[Page])

    assert codec_of(kind).encode(kind(Secret(PAGE))) == f'{{"x":{PAGE_TEXT}}}'
    assert refusal(encode_result, make_converter(), Secret(PAGE)).reason.endswith("declare its type")


class Kitten(Cat):
    pass


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Box[Sequence[float]], Box[Sequence[float]](item=[0.5])),
        (Box[Sequence[float]], Box[Sequence[float]](item=(0.5,))),
        (Private, Private(anything=NAIVE)),
        (Private, Private(anything=PAGE)),
        (Open, Open(at=NOON)),
        (Cat, Kitten()),
        (Cat | Kitten, Cat()),
        (Cat | Kitten, Kitten()),
        (pydantic.AwareDatetime, NOON.astimezone(ZoneInfo("Europe/Berlin"))),
    ],
    ids=repr,
)
def test_a_value_keeps_what_its_annotation_does_not_say(hint, value):
    """S2.2."""
    assert repr(arrived(hint, value)) == repr(value)


class Masked(BaseModel):
    keys: dict[IPv4Address, SecretStr]


class Hooked(BaseModel):
    callback: Callable


def with_private_value():
    model = Private()
    model._seen = SECRET
    return model


@pytest.mark.parametrize(
    ("hint", "value", "message"),
    [
        (
            Private,
            with_private_value(),
            "$.x: has a private attribute that does not come back equal; make it a field",
        ),
        (Doubled, Doubled(number=1), "$.x.number: does not come back equal"),
        (
            Page,
            PAGE.model_copy(update={"words": -1}),
            "$.x.words: is refused by pydantic (greater_than_equal)",
        ),
        (
            Hooked,
            Hooked(callback=print),
            "$: pydantic cannot write Hooked.callback; register hooks for its type on the converter",
        ),
        (Page, LOGIN, "$.x: must be of type Page, not Login"),
        (HttpUrl, str(URL), "$.x: must be of type HttpUrl, not str"),
        (SecretStr, SECRET, "$.x: must be of type SecretStr, not str"),
    ],
)
def test_what_would_not_come_back_equal_is_refused(hint, value, message):
    """S1.8, S2.2: the error has the path and no value."""
    kind = holder(hint)
    error = refusal(codec_of(kind).encode, kind(value))

    assert str(error) == message
    assert error.__context__ is None


def test_a_result_is_refused_if_pydantic_masks_a_part():
    """S5.1: asterisks are never stored in place of a secret."""
    error = refusal(encode_result, make_converter(), Masked(keys={"192.0.2.1": SECRET}))

    assert str(error) == "$.keys.*: does not come back equal"


class Picky(BaseModel):
    word: str = Field(alias="w")

    @pydantic.field_validator("word")
    @classmethod
    def refuse(cls, word):
        raise ValueError(word)


@pytest.mark.parametrize(
    ("kind", "stored", "message"),
    [
        (Page, {"url": str(URL), "words": "7"}, "$.words: must be an integer, not a string"),
        (Page, {"url": SECRET}, "$.url: is refused by pydantic (url_parsing)"),
        (Login, {"password": SECRET}, "$.user_name: is missing"),
        (Picky, {"word": SECRET}, "$.word: is refused by pydantic (value_error)"),
        (Home, {"pets": [SECRET]}, "$.pets[0]: is not a valid Cat or Dog"),
        (Stay, {"nights": 0}, "$.nights: is refused by pydantic (greater_than)"),
    ],
)
def test_decoding_is_strict_and_validates(kind, stored, message):
    """S1.8, S1.11: nothing is coerced, and pydantic's messages, which quote values, are not passed on."""
    assert undecodable(kind, json.dumps(stored)) == message


class Lenient(BaseModel, extra="ignore"):
    pass


class Plugin(BaseModel):
    hook: ImportString


def test_a_stored_field_that_a_model_has_lost_is_refused_unless_it_takes_extras():
    """S1.11: also if the model would ignore it."""
    assert undecodable(Cat, '{"gone":1}').startswith("$.gone: is stored, but Cat has no such field")
    assert codec_of(Open).decode('{"gone":1}') == Open(gone=1)
    assert undecodable(Lenient, '{"gone":1}').startswith("$.gone: is stored, but Lenient has no such field")


def test_a_model_that_imports_a_module_must_be_declared():
    """S22.13: stored data could otherwise choose that module."""
    plugin = Plugin(hook="os.path")

    assert (
        "would import a module when it is read" in refusal(encode_result, make_converter(), [plugin]).reason
    )


@pytest.mark.parametrize("make", [make_converter, cattrs.Converter])
def test_the_hooks_of_the_application_win(make):
    """S1.11: programs have stored models with hooks of their own, which must not lose the unset fields."""
    converter = make()
    converter.register_unstructure_hook(BaseModel, lambda model: {"text": model.model_dump_json()})
    converter.register_structure_hook(BaseModel, lambda data, kind: kind.model_validate_json(data["text"]))
    cat = Cat(kind="cat")
    kind, text = holder(Cat), json.dumps({"text": '{"kind":"cat"}'}, separators=(",", ":"))

    assert codec_of(kind, converter).encode(kind(cat)) == f'{{"x":{text}}}'
    assert codec_of(Cat, converter).encode(cat) == json_text.plain_text(encode_result(converter, cat)) == text
    assert "has unset fields" in refusal(codec_of(Cat, converter).encode, Cat()).reason


def test_hooks_may_store_the_models_of_a_union_as_text():
    """S1.11: their tag is then not to be seen."""
    converter = make_converter()
    converter.register_unstructure_hook(BaseModel, lambda model: model.model_dump_json())
    converter.register_structure_hook(BaseModel, lambda text, kind: kind.model_validate_json(text))
    kind = holder(Cat | Dog)

    assert codec_of(kind, converter).encode(kind(Dog(kind="dog"))) == r'{"x":"{\"kind\":\"dog\"}"}'


@pytest.mark.parametrize("number", [int, Annotated[int, override(rename="n")]])
def test_a_pydantic_dataclass_is_stored_as_a_plain_one(number):
    """S1.11: so earlier releases have stored it."""
    fields = [("wait", timedelta), ("blob", bytes), ("point", Point), ("number", number)]
    plain = dataclasses.make_dataclass("Plain", fields)
    validated = pydantic.dataclasses.dataclass(plain, config={"arbitrary_types_allowed": True})
    values = timedelta(1), b"\xff", Point(1), 2
    text = codec_of(plain).encode(plain(*values))

    assert codec_of(validated).decode(text) == validated(*values)
    assert codec_of(validated).encode(validated(*values)) == text


@pytest.mark.filterwarnings("ignore:.*Pydantic V1")
def test_a_model_of_pydantic_1_is_refused():
    """S2.2, S5.1: as a task class, a field and a result."""
    old = pytest.importorskip("pydantic.v1").create_model("Old")

    for kind, said in (old, "a model of pydantic 2"), (holder(list[old]), "Unsupported type: .*Old"):
        with pytest.raises(TypeError, match=said):
            codec_of(kind)
    assert "Old cannot be stored" in refusal(encode_result, make_converter(), [old()]).reason
