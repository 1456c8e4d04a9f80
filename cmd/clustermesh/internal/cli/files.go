package cli

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// AsUTF8 decodes text that starts with a byte order mark, and passes on anything
// else. Windows PowerShell writes UTF-16 when it redirects to a file.
func AsUTF8(r io.Reader) io.Reader { return transform.NewReader(r, unicode.BOMOverride(transform.Nop)) }

// TextIn returns stdin as UTF-8. A terminal is read directly, because looking for
// the mark would wait for three bytes.
func (con *Console) TextIn() io.Reader {
	if con.TerminalIn {
		return con.Stdin()
	}
	return AsUTF8(con.Stdin())
}

// CheckOverwrite rejects an existing file unless force is set, and always rejects
// anything but a regular file.
func CheckOverwrite(file string, force bool) error {
	there, err := os.Lstat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("check the output file: %w", err)
	case !there.Mode().IsRegular():
		return fmt.Errorf("%s exists and is not a regular file: choose another name", file)
	case !force:
		return fmt.Errorf("%s already exists: choose another name, or overwrite it with --force", file)
	}
	return nil
}
