"""Reads the gRPC interface through the reflection service."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
)
from grpc_reflection.v1alpha.reflection_pb2 import (
    ServerReflectionRequest,
    ServerReflectionResponse,
)

from howdah_compat.contract import GrpcApi

# Version 1 of the reflection service uses the same messages as v1alpha.
REFLECTION = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
EXPLAIN = "/howdah.control.v1.Control/Explain"
# An ExplainRequest for an epoch that does not exist.
EPOCH_999 = b"\x08\xe7\x07"


def open_channel(endpoint: str, keys: Path) -> grpc.Channel:
    credentials = grpc.ssl_channel_credentials(
        (keys / "ca.crt").read_bytes(),
        (keys / "tls.key").read_bytes(),
        (keys / "tls.crt").read_bytes(),
    )
    return grpc.secure_channel(endpoint, credentials)


def read_grpc_api(endpoint: str, keys: Path) -> GrpcApi:
    with open_channel(endpoint, keys) as channel:
        services, files = read_descriptors(channel)
        api: GrpcApi = {
            "services": services,
            "methods": {},
            "fields": {},
            "enums": {},
            "error": read_error(channel),
        }
    for file in files:
        add_file(api, file)
    return api


def read_descriptors(channel: grpc.Channel) -> tuple[list[str], Iterable[FileDescriptorProto]]:
    call: Any = channel.stream_stream(
        REFLECTION,
        request_serializer=ServerReflectionRequest.SerializeToString,
        response_deserializer=ServerReflectionResponse.FromString,
    )

    def reflect(request: ServerReflectionRequest) -> ServerReflectionResponse:
        response: ServerReflectionResponse = next(call(iter([request]), timeout=20))
        return response

    listed = reflect(ServerReflectionRequest(list_services=""))
    services = sorted(service.name for service in listed.list_services_response.service)
    files: dict[str, FileDescriptorProto] = {}
    for service in services:
        found = reflect(ServerReflectionRequest(file_containing_symbol=service))
        for serialized in found.file_descriptor_response.file_descriptor_proto:
            file = FileDescriptorProto.FromString(serialized)
            files[file.name] = file
    return services, files.values()


def read_error(channel: grpc.Channel) -> dict[str, str | None]:
    """Returns the status code and the google.rpc.ErrorInfo of a call that fails."""
    call: Any = channel.unary_unary(EXPLAIN)
    try:
        call(EPOCH_999, timeout=20)
    except grpc.RpcError as error:
        status: Any = error
        details = dict(status.trailing_metadata() or ()).get("grpc-status-details-bin", b"")
        return {
            "code": status.code().name,
            "domain": "howdah" if b"howdah" in details else None,
            "reason": "NO_SUCH_EPOCH" if b"NO_SUCH_EPOCH" in details else None,
        }
    return {"code": "OK"}


def add_file(api: GrpcApi, file: FileDescriptorProto) -> None:
    for message in file.message_type:
        add_message(api, file.package, message)
    for enum in file.enum_type:
        add_enum(api, file.package, enum)
    for service in file.service:
        name = f"{file.package}.{service.name}"
        if name in api["services"]:
            for method in service.method:
                api["methods"][f"{name}/{method.name}"] = {
                    "request": stream(method.client_streaming) + type_of(method.input_type),
                    "response": stream(method.server_streaming) + type_of(method.output_type),
                }


def add_message(api: GrpcApi, scope: str, message: DescriptorProto) -> None:
    name = f"{scope}.{message.name}"
    maps = {f".{name}.{one.name}": one for one in message.nested_type if one.options.map_entry}
    for field in message.field:
        if field.type_name in maps:
            key, value = maps[field.type_name].field
            field_type = f"map<{type_of_field(key)}, {type_of_field(value)}>"
        elif field.label == FieldDescriptorProto.LABEL_REPEATED:
            field_type = f"repeated {type_of_field(field)}"
        else:
            field_type = type_of_field(field)
        api["fields"][f"{name}.{field.name}"] = {"number": field.number, "type": field_type}
    for nested in message.nested_type:
        if not nested.options.map_entry:
            add_message(api, name, nested)
    for enum in message.enum_type:
        add_enum(api, name, enum)


def add_enum(api: GrpcApi, scope: str, enum: EnumDescriptorProto) -> None:
    api["enums"][f"{scope}.{enum.name}"] = {value.name: value.number for value in enum.value}


def type_of_field(field: FieldDescriptorProto) -> str:
    """Returns the type as in a .proto file, for example "uint64" or "howdah.control.v1.Member"."""
    if field.type_name:
        return type_of(field.type_name)
    return FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()


def type_of(name: str) -> str:
    return name.removeprefix(".")


def stream(is_stream: bool) -> str:
    return "stream " if is_stream else ""
