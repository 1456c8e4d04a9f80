package cli

import (
	"errors"
	"os"

	"golang.org/x/sys/windows"
)

// ErrAddressInUse is the error from listening on a busy port. Package syscall's
// POSIX names match no real error on Windows.
const ErrAddressInUse = windows.WSAEADDRINUSE

// IsTerminal reports whether f is a console that understands ANSI sequences. It
// turns them on, because the console host has them off by default.
func IsTerminal(f *os.File) bool {
	console := windows.Handle(f.Fd())
	var mode uint32
	return windows.GetConsoleMode(console, &mode) == nil &&
		windows.SetConsoleMode(console, mode|windows.ENABLE_PROCESSED_OUTPUT|windows.ENABLE_VIRTUAL_TERMINAL_PROCESSING) == nil
}

// IsBrokenPipe reports whether a write failed because the reader has exited.
func IsBrokenPipe(err error) bool {
	return errors.Is(err, windows.ERROR_BROKEN_PIPE) || errors.Is(err, windows.ERROR_NO_DATA)
}
