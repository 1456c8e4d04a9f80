//go:build unix

package cli

import (
	"errors"
	"os"
	"syscall"

	"golang.org/x/term"
)

// ErrAddressInUse is the error from listening on a busy port.
const ErrAddressInUse = syscall.EADDRINUSE

// IsTerminal reports whether f is a terminal that understands ANSI sequences.
func IsTerminal(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }

// IsBrokenPipe reports whether a write failed because the reader has exited.
func IsBrokenPipe(err error) bool { return errors.Is(err, syscall.EPIPE) }
