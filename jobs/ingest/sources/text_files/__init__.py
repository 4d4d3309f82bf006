"""This package reads the text files of sources and prompt lists: lines, delimited tables and JSON records.

Read `lines.py` first, which handles compression, encodings and line ends. A file's *head* is its first 64 kB,
from which its format is detected. `json_lines.py` reads JSON records. `delimited.py` reads CSV and TSV files,
using `csv_sniffing.py` to detect the separator and header, and `csv_rows.py` to parse each row.
`workbooks.py` presents an Excel workbook as such a file.
"""
