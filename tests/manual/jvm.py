"""Commands for the cases that run Java. `make test-java` names the directories of their libraries in VARIABLES."""

import os

from shell import Job

VARIABLES = ("JAVA_CLIENTS", "KAFKA_LIBRARIES", "DEBEZIUM")
# These programs are too short-lived to repay the optimizing compiler.
FLAGS = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Djava.io.tmpdir=."


def command(main: str, libraries: str = "JAVA_CLIENTS") -> str:
    return f"java {FLAGS} -cp '{os.environ[libraries]}/*:classes' {main}"


def compile_with(driver: str) -> None:
    """Compiles the current directory's sources and a class of tests/clients/java."""
    arguments = f"-proc:none -d classes *.java tests/clients/java/{driver}.java"
    assert Job(command(f"com.sun.tools.javac.Main {arguments}")).wait() == 0
