"""CSV files as programs save them: each cell keeps its value, or the file is refused with line and column."""

import csv
import io
import os
import re
import tempfile
import threading
from decimal import Decimal
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from statemachines.sql import Sql, Statement
from statemachines.sql.csv_import.footer import MAX_FOOTER_ROWS
from statemachines.sql.csv_import.importer import CannotImport, import_csv


class Client:
    """Calls a machine in this process."""

    def __init__(self, *statements: str) -> None:
        self._machine = Sql()
        self.call(Sql.execute, [Statement(statement) for statement in statements])

    def call(self, method, *arguments):
        return getattr(self._machine, method.name)(*arguments)

    def select(self, statement="select * from t"):
        return self.call(Sql.select, [Statement(statement)])[0].rows


@pytest.fixture
def load(tmp_path: Path):
    """Imports a file's content into the table `t`, made by the statement if there is one; returns its rows."""

    def load(content: str | bytes, *encoding: str, table: str = "") -> list[list[object]]:
        file, client = tmp_path / "file.csv", Client(*filter(None, [table]))
        file.write_bytes(content.encode(errors="surrogateescape") if isinstance(content, str) else content)
        import_csv(client, file, "t", *encoding)
        return client.select()

    return load


PROGRAMS = {
    "Excel, German, CSV": (
        'Datum;Betrag;Kunde;Aktiv\r\n01.02.2024;1.234,50;Müller;WAHR\r\n02.02.2024;-5,00;"A;B";FALSCH\r\n'.encode(
            "cp1252"
        ),
        [["01.02.2024", 1234.5, "Müller", 1], ["02.02.2024", -5.0, "A;B", 0]],
    ),
    "Excel, French, CSV UTF-8": (
        "Date;Montant;Ok\r\n01/02/2024;1\u202f234,50;VRAI\r\n02/02/2024;\u22125,00;FAUX\r\n".encode(
            "utf-8-sig"
        ),
        [["01/02/2024", 1234.5, 1], ["02/02/2024", -5.0, 0]],
    ),
    "Excel, US, CSV": (
        'Date,Amount,Share,Flat\r\n1/2/2024,"1,234.50",5%,1E5\r\n1/3/2024,-5.00,10%,2E3\r\n',
        [["1/2/2024", 1234.5, "5%", "1E5"], ["1/3/2024", -5.0, "10%", "2E3"]],
    ),
    "Excel, with the separator in the first line": ("sep=;\nName;Count\n=1+1;12\n", [["=1+1", 12]]),
    "numbers in several spellings": (
        "id;zip;price;large\n1;01067;1,5;1.5E+03\n2;4;12;12345678901234567890\n",
        [[1, "01067", 1.5, "1.5E+03"], [2, "4", 12.0, "12345678901234567890"]],
    ),
    "tabs, and three decimal places": ("a\tb\n1.250\t0.5\n", [[1.25, 0.5]]),
    "pandas, with quoted names and a missing number": ('"a","b"\n1,2.5\n2,""\n', [[1, 2.5], [2, None]]),
    "Excel, Unicode text": (
        'Name\tNote\r\nAnn\t"say ""hi"""\r\n'.encode("utf-16"),
        [["Ann", 'say "hi"']],
    ),
    "Excel, a block of 16 rows without a last cell": (
        "a,b,c\n" + "1,x,y\n" * 15 + "2,z\n" * 16 + "3,x,y\n",
        [[1, "x", "y"]] * 15 + [[2, "z", None]] * 16 + [[3, "x", "y"]],
    ),
    "Numbers, with the table's name": ("\ufeffTable 1\nName;Price\nAnn;1,5\n", [["Ann", 1.5]]),
    "pandas, with an index": (
        ",id,x,note\n0,5,1e-05,\n1,6,1.5e+16,abc\n2,7,,x\n",
        [[0, 5, 1e-05, None], [1, 6, 1.5e16, "abc"], [2, 7, None, "x"]],
    ),
    "pandas, one column with a missing number": (
        'x\n1.0\n""\n0.30000000000000004\n',
        [[1.0], [None], [0.1 + 0.2]],
    ),
    "R": (
        '"","x","country","ok"\n"1",1e+05,"NA",TRUE\n"2",NA,NA,NA\n',
        [[1, 100000.0, "NA", 1], [2, None, None, None]],
    ),
    "PostgreSQL": (
        'id,name,active,at\n1,"",t,2024-01-05 12:00:00+01\n2,,f,\n',
        [[1, "", "t", "2024-01-05 12:00:00+01"], [2, None, "f", None]],
    ),
    "MySQL, enclosed": (
        '"id","name"\n"1","say \\"hi\\", \\\\o/"\n"2",\\N\n',
        [[1, 'say "hi", \\o/'], [2, None]],
    ),
    "MySQL, tabs": (
        'id\tname\n1\t"Weird Al" Yankovic\n2\t\\N\n3\t12" single\n',
        [[1, '"Weird Al" Yankovic'], [2, None], [3, '12" single']],
    ),
    "tabs, and names with commas": (
        'id\tname, first\n1\t"Lee, Zoë\n2\tDoe, John\n',
        [[1, '"Lee, Zoë'], [2, "Doe, John"]],
    ),
    "commas, and semicolons in quotation marks": ('"a;b","c"\n"1;2","3"\n', [["1;2", 3]]),
    "Google Sheets, German": ('a,b\nx,"2,50"\ny,"3,00"\n', [["x", 2.5], ["y", 3.0]]),
    "thousands that another column shows": ("a;b\n1.234,5;1.200\n2;3\n", [[1234.5, 1200], [2, 3]]),
    "thousands beside decimal points": ('a,b\n1.5,"1,234"\n2.25,"12,345"\n', [[1.5, 1234], [2.25, 12345]]),
    "thousands beside decimal commas": ("a;b\n1,50;1.200\n12,00;3\n", [[1.5, 1200], [12.0, 3]]),
    "thousands above decimal commas": ("a;b\nx;1.500\ny;2,5\n", [["x", 1500.0], ["y", 2.5]]),
    "thousands in one column": ("Preis\n1.200\n12,00\n", [[1200.0], [12.0]]),
    "decimals beside millions": ("a\tb\n1,234,567\t1.250\n", [[1234567, 1.25]]),
    "addresses beside decimal commas": ("a;b\n192.168.178.101;1,5\n", [["192.168.178.101", 1.5]]),
    "days and months": ("Tag;Wert\n1.10;5\n2.10;7\n", [["1.10", 5], ["2.10", 7]]),
    "days and months, and thousands": ("a;b;c\n1.10;1,5;1.200\n", [["1.10", 1.5, 1200]]),
    "versions beside decimal commas": ("a;b\n1.10;1,5\n1.20;2\n", [["1.10", 1.5], ["1.20", 2.0]]),
    "prices with semicolons": ("a;b\n1.10;1.10\n2.50;2.10\n", [[1.1, 1.1], [2.5, 2.1]]),
    "prices with commas": ("a,b\nx,1.10\ny,2.10\n", [["x", 1.1], ["y", 2.1]]),
    "prices beside lists": ('a,b\n"8,9",2.50\nall sizes,3.00\n', [["8,9", 2.5], ["all sizes", 3.0]]),
    "units after commas": ("Gewicht, kg;Preis, EUR\n0,5;1,50\n1,2;2,75\n", [[0.5, 1.5], [1.2, 2.75]]),
    "units after commas, and tabs": ("t, s\tU, V\n0,1\t1,50\n", [[0.1, 1.5]]),
    "commas in every cell": ("Name, Vorname;PLZ, Ort\nKurz, Bo;89073, Ulm\n", [["Kurz, Bo", "89073, Ulm"]]),
    "commas in every line, and a title": (
        "Kunden, Mai\n\nName, Vorname;Ort\nKurz, Bo;Ulm\nLang, Al;Bonn\n",
        [["Kurz, Bo", "Ulm"], ["Lang, Al", "Bonn"]],
    ),
    "semicolons in every line": ("id,size; unit; note\n1,5; kg; new\n", [[1, "5; kg; new"]]),
    "quoted semicolons in every line": ('id,"a;b;c"\n1,"x;y;z"\n', [[1, "x;y;z"]]),
    "lists with semicolons": ("id,tags\n1,a;b;c\n2,d;e;f\n", [[1, "a;b;c"], [2, "d;e;f"]]),
    "two separators, and the first line": ("sep=,\na,b;c\nx,y;z\n", [["x", "y;z"]]),
    "one column with a unit, and the first line": ("sep=;\nPreis, EUR\n1,50\n", [[1.5]]),
    "years as names": ("2023,2024\n1,2\n", [[1, 2]]),
    "bars with spaces": ("a | b\nx,y | 1\nz,w | 2\n", [["x,y ", 1], ["z,w ", 2]]),
    "two columns of integers": ("x,y\n1,50\n2,75\n", [[1, 50], [2, 75]]),
    "two columns of integers, by hand": ("x, y\n1, 50\n2, 75\n", [[1, 50], [2, 75]]),
    "thousands with no-break spaces": ("a;b\n1\xa0234,5;1\xa0200\n", [[1234.5, 1200]]),
    "one column of numbers": ("Price\n1,50\n12\n1.234,56\n", [[1.5], [12], [1234.56]]),
    "one column of text": ('note\nDoe, John\nx;\n""\na|b|c\n', [["Doe, John"], ["x;"], [""], ["a|b|c"]]),
    "phpMyAdmin": (
        '"id";"name";"price"\n"1";"Ann";"5.50"\n"2";NULL;"6.00"\n',
        [[1, "Ann", 5.5], [2, None, 6.0]],
    ),
    "PowerShell": (
        '#TYPE System.Object\r\n"Name","Size","Ok"\r\n"a","123","True"\r\n"b","",""\r\n'.encode("utf-16"),
        [["a", 123, 1], ["b", None, None]],
    ),
    "Salesforce, a report": (
        '"Name","Sum"\n"Acme","100"\n\n\n"Big Deals"\n"Copyright (c) 2000-2024 salesforce.com, inc."\n"My Org"\n',
        [["Acme", 100]],
    ),
    "an office, with a note below": (
        "a,b,c\nx,1,y\nz,2,\n\nReport created May 10,,\n",
        [["x", 1, "y"], ["z", 2, None]],
    ),
    "a bank, with a title and a footer": (
        'To:;DE12;\n\nDay;Text;Sum;\n2.1.2024;Rent;"1.000,00-";\n3.1.2024;Pay;20,00;\n\nBalance;3.000,00 EUR;\n',
        [["2.1.2024", "Rent", -1000.0], ["3.1.2024", "Pay", 20.0]],
    ),
    "a join": ("id,name,ID\r\r\n1,Ann,2\r\r\n3,Bob,x\r\r\n", [[1, "Ann", "2"], [3, "Bob", "x"]]),
    "with a comma in the title": (
        "Sales, by month\nname,month,sum,note\nAnn,May,5,\nBob,May,6,x\n",
        [["Ann", "May", 5, None], ["Bob", "May", 6, "x"]],
    ),
    "with spaces above the header": ("  \nPK,name\n1,Ann\n", [[1, "Ann"]]),
    "by hand": ('name, note\n  \nAnn, "a, b"\nBob,  5" pipe\n', [["Ann", "a, b"], ["Bob", '5" pipe']]),
    "with line ends in cells": (
        'id,text\r\n1,"Zoë\r\n12, Rue Royale"\r\n2,x\r\n',
        [[1, "Zoë\r\n12, Rue Royale"], [2, "x"]],
    ),
}


@pytest.mark.parametrize("program", PROGRAMS)
def test_files_of_known_programs_are_read(program, load) -> None:
    content, rows = PROGRAMS[program]
    assert load(content, *(["cp1252"] if isinstance(content, bytes) and b"M\xfc" in content else [])) == rows


COLUMNS = [
    ("123456789012345678|0.5", ["123456789012345678", "0.5"]),
    ("9223372036854775807|1", [9223372036854775807, 1]),
    ("12345678901234567890|1", ["12345678901234567890", "1"]),
    ("0.1234567890123456789|1", ["0.1234567890123456789", "1"]),
    ("01067|5", ["01067", "5"]),
    ("1'234.50|1\u2019000|12", [1234.5, 1000.0, 12.0]),
    ("1\xa0234|5", [1234, 5]),
    ('"1,234,567"|"1,200"|5', [1234567, 1200, 5]),
    ("1 234|5", ["1 234", "5"]),
    ("601 234 567|601 234 568", ["601 234 567", "601 234 568"]),
    ("192.168.100.200|1.5", ["192.168.100.200", "1.5"]),
    ("5-|1.50-|3", [-5.0, -1.5, 3.0]),
    ("1.250|0.125", [1.25, 0.125]),
    ("2-|3+", ["2-", "3+"]),
    ("2-|1.5", ["2-", "1.5"]),
    ("3.9|3.10", ["3.9", "3.10"]),
    ("32.3512|32.35|32.350", [32.3512, 32.35, 32.35]),
    (" 0|1", [0, 1]),
    ("2024.10|2024.11", ["2024.10", "2024.11"]),
    ("2.50|10|3.00", [2.5, 10.0, 3.0]),
    ("inf|0.5|nan", ["inf", "0.5", "nan"]),
    ("0x1F|1_000|١٢٣", ["0x1F", "1_000", "١٢٣"]),
    ("1.0E7|1e-7|2.50E+00", [10000000.0, 1e-7, 2.5]),
    ("TRUE|FALSE|", [1, 0, None]),
    ("TRUE|1", ["TRUE", "1"]),
    ("sand|sand", ["sand", "sand"]),
    ("NA|FR", ["NA", "FR"]),
    ("NA|NA", ["NA", "NA"]),
    ('"NA"|NA|"x"', ["NA", None, "x"]),
    ("2024-01-05|NULL", ["2024-01-05", None]),
    (" x |y", [" x ", "y"]),
]


@pytest.mark.parametrize("cells, values", COLUMNS)
def test_a_cell_becomes_a_number_only_if_it_keeps_its_value(cells, values, load) -> None:
    rows = "".join(f"x,{cell}\n" for cell in cells.split("|"))
    assert [value for _, value in load(f"a,b\n{rows}")] == values


THERE = [
    ("real", "1 234,50|2,25", [1234.5, 2.25]),
    ("decimal(9, 3)", "1,5|2,250", [1.5, 2.25]),
    ("decimal(9, 2)", "1 234|5", [1234, 5]),
    ("integer", "F|M", ["F", "M"]),
    ("integer", "F|F", ["F", "F"]),
    ("integer", "10115|01067", "line 3, column 2: '01067' does not fit"),
    ("integer", "12|1E5", "line 3, column 2: '1E5' does not fit"),
    ("integer", "2|2-", "line 3, column 2: '2-' does not fit"),
    ("integer", "123456789012345678|TRUE|n/a|unknown", [123456789012345678, 1, None, "unknown"]),
    ("boolean", "t|f|", [1, 0, None]),
    ("text", "01067|1,50|TRUE", ["01067", "1,50", "TRUE"]),
    ("date", "2024-01-05|2024", ["2024-01-05", 2024]),
    ("", "01067|5", ["01067", "5"]),
    ("integer", "1,234|5", [1234, 5]),
    ("real", "1,234|5", "line 2, column 2: '1,234' does not fit"),
    ("real", "123456789012345678", "line 2, column 2: '123456789012345678' does not fit"),
    ("integer", "5|50%", "line 3, column 2: '50%' does not fit"),
    ("integer", "5|€ 5", "line 3, column 2: '€ 5' does not fit"),
    ("real", "1e+05|1e999", "line 3, column 2: '1e999' does not fit"),
    ("string", "x|01067", "line 3, column 2: '01067' does not fit"),
    ("numeric", "12345678901234567890", "line 2, column 2: '12345678901234567890' does not fit"),
]


@pytest.mark.medium
@pytest.mark.parametrize("declared, cells, values", THERE)
def test_existing_column_types_change_no_value(declared, cells, values, load) -> None:
    content = "a;b\n" + "".join(f"x;{cell}\n" for cell in cells.split("|"))
    table = f"create table t (a text, b {declared})"
    if isinstance(values, list):
        assert [value for _, value in load(content, table=table)] == values
    else:
        with pytest.raises(CannotImport, match=values):
            load(content, table=table)


REFUSED = {
    'id,artist,year\n1,"Weird Al,1980\n2,Bob,1990\n': "line 2: a quotation mark is unmatched",
    'id,a,year\n1,"x,1980\n2,Bob,1990\n3,y",1990\n': "line 2, column 2: the cell spans the next 2 rows",
    'a,b\n"x"y,2\n': "line 2: a quotation mark is unmatched",
    "a,b,c\n1,x\n2,y,z\n": "line 2, column 3: the row has 2 cells, but the header in line 1 has 3",
    "a,b,c\n1,x,Main St\nBerlin\n": "line 3, column 2: the row has 1 cell, but",
    "a,b\n1,2\n\nBob\n": "line 4, column 2: the row has 1 cell, but",
    "1.2.2024;Ann;1.2.2024\n2.2.2024;Bob;3.2.2024\n": "line 1, column 1: '1.2.2024' is not a column name",
    "a,,c\n1,2,3\n": "line 2, column 2: '2' is in a column without a name",
    "1,Ann\n2,Bob\n": "line 1, column 1: '1' is not a column name",
    "Ann,5.5\nBob,6.5\n": "line 1, column 2: '5.5' is not a column name",
    "a,b\n1,2\na,b\n3,4\n": "line 3, column 1: the header is repeated",
    "name\nDoe, John\nRoe, Jane\n": "line 1, column 2: the header may be this line or line 2",
    '"x","y"\n"r",2,3\n"s",4,5\n': "line 1, column 3: the header may be this line or line 2",
    "day;sum\n1.2.2024;5\n2.2.2024;6\n;\nLeft;11\n": "line 5, column 1: 'Left' is not like the cells above it",
    "name,\nann,vip\nbob,std\ncy,std\n": "line 1, column 2: the header may be this line or line 2",
    "name\nann,vip\nbob,std\n": "line 1, column 2: the header may be this line or line 2",
    "name,,\nann,x,y\nbob,z,w\n": "line 1, column 2: the header may be this line or line 2",
    "name,town,,\nann,a,x,y\nbob,b,z,w\n": "line 1, column 3: the header may be this line or line 2",
    "name,\nann,\nbob,vip\ncy,std\ndi,std\n": "line 1, column 2: the header may be this line or line 3",
    "name,\n\nann,vip\n\nbob,std\n\ncy,std\n": "line 1, column 2: the header may be this line or line 3",
    '"full\nname",\nann,vip\nbob,std\n': "line 1, column 2: the header may be this line or line 3",
    "name,\nann,n/a\nbob,5\ncy,6\n": "line 1, column 2: the header may be this line or line 2",
    "name,\nann,2020\nbob,2021\n": "line 1, column 2: the header may be this line or line 2",
    "name,\nann,maybe\nbob,yes\ncy,no\n": "line 1, column 2: the header may be this line or line 2",
    "day;sum\n1.2.2024;5\nTotal;5\n": "line 3, column 1: 'Total' is not like the cells above it",
    "item,count\ntea,3\ncocoa,5\nTotal,8\n": "line 4, column 1: the row looks like a total",
    "item,count\ntea,3\nTOTAL:,3\n": "line 3, column 1: the row looks like a total",
    "item,count\ntea,3\ncocoa,5\n,8\n": "line 4, column 1: the row looks like a total",
    "item,count\ntea,3\ncocoa,5\n,\nEverything,8\n": "line 5, column 1: the row looks like a total",
    "item,count\ntea,3\ncocoa,5\n\nTotal,9\n": "line 5, column 1: the row looks like a total",
    "item,count\ntea,3\ncocoa,5\nDrinks Total,8\nrice,1\n": "line 4, column 1: the row looks like a total",
    "was;preis\nTee;1.000,33 €\nReis;5,33 €\nSumme;1.005,67 €\n": "line 4, column 1: the row looks like a total",
    "a,b\n1,x\0\n": "line 2, column 4: a zero byte",
    "name,town\nann,K\udcf6ln\n": r"line 2, column 6: bytes that are not UTF-8 \(0xf6\): save the file",
    "a\0,\0b\0": "line 1, column 2: a zero byte, as in binary data or in UTF-16 without a byte-order mark",
    'a,b\nx,"1,234"\n': "line 2, column 2: '1,234' can be read in more than one way",
    'a,b,c\nx,1.500,"2,50"\n': "line 2, column 2: '1.500' can be read in more than one way",
    'a,b\nx,1.500\ny,"2,5"\n': "line 2, column 2: '1.500' can be read in more than one way",
    "day;mass\n1.10;1,500\n": "line 2, column 2: '1,500' can be read in more than one way",
    "day;count\n1.11;1.200\n": "line 2, column 2: '1.200' can be read in more than one way",
    "a\tb\n1,2\t1.250\nnone\t1.375\n": "line 2, column 2: '1.250' can be read in more than one way",
    "a,b;c,d\nw,x;y,z\n": "line 1: the separator may be ';' or ',': name it in a new first line",
    "a|b\tc\nx|y\tz\n": r"line 1: the separator may be '\\t' or '\|'",
    "a, b; c\nx, y; z\n": "line 1: the separator may be ';' or ','",
    "a, b\nx, p;q\ny, r;s\n": "line 1, column 2: the header may be this line or line 2: .* sep=,",
    "Preis, EUR\n1,50\n2,75\n": "line 1: the separator may be ',' or ';'",
    "task,hours\na,1:30\nb,2:15\nTotal,3:45\n": "line 4, column 1: the row looks like a total",
    "task,hours\na,1:30\nb,2:15\nTotal Hours,3:45\n": "line 4, column 1: the row looks like a total",
    "a,b\nx,0.33\ny,0.33\nz,0.33\nTotal,1.00\n": "line 5, column 1: the row looks like a total",
    "a,b\nx,1\ny,2\nGrand total 2026 (net),9\n": "line 4, column 1: the row looks like a total",
    "name,number\nShell,3\nBP,5\nTotal,7\n": "line 4, column 1: the row looks like a total",
    "name,number\ntea,0\nrice,0\nTotal,0\n": "line 4, column 1: the row looks like a total",
    "a;b\nx;1,5\ny;1.5\n": "line 3, column 2: '1.5' can be read in more than one way",
    'name,mass\n,kg\n"Lee, Ann",60\nbob,70\n': "line 2, column 2: the row looks like units",
    "Details,Values\nitem,count\ntea,3\nrice,7\n": "line 2, column 2: the row looks like units or more column",
    "": "it has no rows",
    "PK\3\4": "it is a workbook or an archive: save the sheet as CSV UTF-8",
    '[{"a": 1}]': "it is a web page, XML or JSON: save the table as CSV",
}


@pytest.mark.medium
@pytest.mark.parametrize("content", REFUSED)
def test_ambiguous_files_are_refused_with_line_and_column(content, load) -> None:
    with pytest.raises(CannotImport, match=f"file.csv: {REFUSED[content]}"):
        load(content)


@pytest.mark.parametrize(
    "title, table",
    [("Staff\n\n", ""), ("Staff,\n,\n", ""), ("Staff,\n", "create table t (name, Town, age)")],
)
def test_a_title_above_text_is_skipped_if_a_gap_or_the_table_shows_the_header(title, table, load) -> None:
    assert [row[:2] for row in load(f"{title}Name,town\nann,x\nbob,y\n", table=table)] == [
        ["ann", "x"],
        ["bob", "y"],
    ]


IGNORED = "a conflict clause or a trigger ignored or redirected"


@pytest.mark.parametrize(
    "schema, content, count, summary",
    [
        (
            ["create table t (a unique on conflict ignore, b)"],
            "a,b\n1,x\n1,y\n",
            1,
            f"1 row into t; {IGNORED} 1 row",
        ),
        (
            ["create table t (a, b not null on conflict ignore)"],
            "a,b\n" + "1,x\n2,\n" * 600,
            600,
            f"600 rows into t; {IGNORED} 600 rows",
        ),
        (
            ["create table t (a, b)", "create trigger g before insert on t begin select raise(ignore); end"],
            "a,b\n1,x\n2,y\n",
            0,
            f"0 rows into t; {IGNORED} 2 rows",
        ),
        ([], "a,b\n1,2\n,\n\n3,4\n , \n", 2, "2 rows into t; skipped 2 rows of empty cells"),
        ([], "a,b\nx,3.9\ny,3.10\n", 2, "2 rows into t; b stayed text, to keep each cell's spelling"),
        ([], "a\nx\n\ny\n", 2, "2 rows into t; skipped 1 row of empty cells"),
        ([], '"a","b"\n"x","y"\n"",""\n', 1, "1 row into t; skipped 1 row of empty cells"),
        ([], 'a,b\nx,y\n"",""\n," "\n', 3, "3 rows into t"),  # as `--csv` writes empty texts
    ],
)
def test_the_summary_accounts_for_every_row(schema, content, count, summary, tmp_path: Path) -> None:
    file, client = tmp_path / "file.csv", Client(*schema)
    file.write_text(content)
    assert str(import_csv(client, file, "t")) == summary
    assert len(client.select()) == count


def test_a_total_below_an_empty_line_is_skipped(load) -> None:
    assert load("item,count\ntea,3\ncocoa,5\n\nTotal,8\n") == [["tea", 3], ["cocoa", 5]]


@pytest.mark.parametrize(
    "rows",
    [
        "Total,7",
        "Shell,3\nBP,5\nTotal,7\nEsso,1",
        "Shell,3\nTotal,3\nBP,5",
        "tea,1\nrice,2\ncocoa,3",
        "tea,1\nrice,2\n\ncocoa,4",
        "1984,5\nTotal Recall,5",
    ],
)
def test_data_with_one_sign_of_a_total_is_imported(rows, load) -> None:
    assert [f"{name},{number}" for name, number in load(f"name,number\n{rows}\n")] == list(
        filter(None, rows.splitlines())
    )


def test_a_named_encoding_reads_utf16_without_a_mark(load) -> None:
    assert load("Name\tCount\nAnn\t12\n".encode("utf-16-le"), "utf-16-le") == [["Ann", 12]]


def test_a_long_cell_is_read_and_an_endless_one_rejected(load) -> None:
    assert load(f'a,b\n1,"{"x" * 500_000}"\n') == [[1, "x" * 500_000]]
    with pytest.raises(CannotImport, match="line 2: the row is longer than"):
        load('a,b\n1,"x\n' + "2,y\n" * 300_000)


@pytest.mark.medium
def test_a_pipe_is_read_like_a_file(tmp_path: Path) -> None:
    pipe, client = tmp_path / "pipe", Client()
    os.mkfifo(pipe)
    writer = threading.Thread(target=pipe.write_text, args=["a,b\n" + "1,2\n" * 50_000])
    writer.start()
    assert str(import_csv(client, pipe, "t")) == "50,000 rows into t"
    writer.join()


PIECES = [*'",;\t\n -+.01E%é\\', "\r\n", "12", "345", "TRUE", "NA", "x y"]
CELL = st.one_of(
    st.lists(st.sampled_from(PIECES), max_size=4).map("".join),
    st.integers(-(10**20), 10**20).map(str),
    st.floats(allow_nan=False, allow_infinity=False).map(repr),
    st.floats(0, 1e6).map("{:,.2f}".format),
)


@pytest.mark.medium
@given(
    st.lists(st.tuples(CELL, CELL), min_size=1, max_size=6),
    st.sampled_from(",;\t|"),
    st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]),
)
def test_written_csv_is_read_back_or_refused(rows, separator, quoting) -> None:
    written = io.StringIO()
    writer = csv.writer(written, delimiter=separator, quoting=quoting)
    writer.writerows([("n", "a", "b"), *((f"n{at}", *row) for at, row in enumerate(rows))])
    with tempfile.NamedTemporaryFile() as file:
        file.write(written.getvalue().encode())
        file.flush()
        client = Client()
        try:
            import_csv(client, Path(file.name), "t")
        except CannotImport:
            return
    found = client.select()
    assert len(found) == len(rows)
    for cells, (_, *values) in zip(rows, found, strict=True):
        for cell, value in zip(cells, values, strict=True):
            assert _is_same(cell, value) or _is_thousands(cell, value, rows), (cells, values)


def _is_thousands(cell: str, value: object, rows: list[tuple[str, str]]) -> bool:
    """Return whether a cell such as 1,345 was read as 1345 in a file that has a number with the other separator."""
    if not (match := re.fullmatch(r"\s*([-+]?[0-9]{1,3})([.,])([0-9]{3})(-?)\s*", cell)):
        return False
    other = "," if match[2] == "." else "."
    is_shown = any(
        re.search(rf"[{other}][0-9]|[0-9](?:,[0-9]{{3}}){{2}}", each) for row in rows for each in row
    )
    return is_shown and value == int(match[4] + match[1] + match[3])


def _is_same(cell: str, value: object) -> bool:
    text = cell.strip()
    if value is None or isinstance(value, str):
        return value == cell or (value is None and text in ("", "NA"))
    if text == "TRUE":
        return value == 1
    text = f"-{text[:-1]}" if text.endswith("-") else text
    is_decimal = text.count(",") == 1 and "." not in text
    return Decimal(repr(value)) == Decimal(text.replace(",", "." if is_decimal else ""))


@pytest.mark.parametrize("rows", [2, 30])
@pytest.mark.parametrize("notes", range(1, MAX_FOOTER_ROWS + 1))
def test_a_footer_of_any_allowed_length_is_skipped(load, rows, notes):
    content = "id,name,city\n" + "1,Ann,Rome\n" * rows + "\n" + "Source: a survey,,\n" * notes
    assert load(content) == [[1, "Ann", "Rome"]] * rows


@pytest.mark.parametrize("line", range(4, 36))
def test_a_surplus_cell_is_rejected_in_any_line(load, line):
    lines = ["id,name", *["1,Ann"] * 40]
    lines[line - 1] += ",surplus"
    with pytest.raises(CannotImport, match=f"line {line}, column 3"):
        load("\n".join(lines))
