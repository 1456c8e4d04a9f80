package main

import (
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// asUTF8 decodes text that starts with a byte order mark, and passes on anything
// else. Windows PowerShell writes UTF-16 when it redirects to a file.
func asUTF8(r io.Reader) io.Reader { return transform.NewReader(r, unicode.BOMOverride(transform.Nop)) }

// textIn returns stdin as UTF-8. A terminal is read directly, because looking for
// the mark would wait for three bytes.
func (con *console) textIn() io.Reader {
	if con.terminalIn {
		return con.in
	}
	return asUTF8(con.in)
}
