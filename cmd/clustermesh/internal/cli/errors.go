package cli

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"causeway/agent/api"
	"causeway/cmd/clustermesh/internal/render"
)

// Exit codes; docs/use/cli.md lists them.
const (
	ExitOK          = 0
	ExitFailed      = 1   // it failed, or status found problems
	ExitUsage       = 2   // wrong usage, or no agent there to ask
	ExitInterrupted = 130 // Ctrl-C or SIGTERM ended it early
)

// ExitError ends the program with a code of its own. Without err, nothing is printed.
type ExitError struct {
	Code int
	Err  error
}

func (e *ExitError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("exit code %d", e.Code)
	}
	return e.Err.Error()
}

func (e *ExitError) Unwrap() error { return e.Err }

// UsageError says that the command line is wrong.
func UsageError(format string, args ...any) error {
	return &ExitError{ExitUsage, fmt.Errorf(format, args...)}
}

// ExitCode returns what err means to the caller; started tells whether the command line was understood.
func ExitCode(ctx context.Context, err error, started bool) int {
	var exit *ExitError
	switch {
	case err == nil:
		return ExitOK
	case errors.As(err, &exit):
		return exit.Code
	case !started, errors.Is(err, api.ErrNoAgent):
		return ExitUsage
	case ctx.Err() != nil && errors.Is(err, context.Canceled):
		return ExitInterrupted
	}
	return ExitFailed
}

// clean makes an error's text safe for a terminal, whatever a manifest or a peer put into
// it. It is one line, unless it quotes the end of a log.
func CleanError(s string) string {
	lines := strings.Split(strings.TrimSpace(s), "\n")
	for i, l := range lines {
		lines[i] = render.Printable(l)
	}
	return strings.Join(lines, "\n")
}

// TokenText matches what looks like a token, wherever it stands.
var TokenText = regexp.MustCompile(`\bcm[0-9]+\.[A-Za-z0-9_=+/.-]{16,}`)

// HideTokens takes tokens out of a text, such as an error about an argument that was one.
func HideTokens(s string) string { return TokenText.ReplaceAllString(s, "(a token)") }
