package cli

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

// Exit codes; docs/use/cli.md lists them.
const (
	ExitOK          = 0
	ExitFailed      = 1   // the command failed, or status found problems
	ExitUsage       = 2   // invalid usage, or no agent is running
	ExitInterrupted = 130 // Ctrl-C or SIGTERM
)

// ExitError ends the program with a specific exit code. If Err is nil, nothing is
// printed.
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

// UsageError returns an error for an invalid command line.
func UsageError(format string, args ...any) error {
	return &ExitError{ExitUsage, fmt.Errorf(format, args...)}
}

// ExitCode maps err to an exit code. started is true if the command line was parsed.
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

// CleanError makes an error message safe for a terminal, since it may quote a
// manifest or a peer. It keeps line breaks, for messages that quote a log.
func CleanError(s string) string {
	lines := strings.Split(strings.TrimSpace(s), "\n")
	for i, l := range lines {
		lines[i] = render.Printable(l)
	}
	return strings.Join(lines, "\n")
}

// TokenPattern matches a join token anywhere in a string.
var TokenPattern = regexp.MustCompile(`\bcmn?[0-9]+\.[A-Za-z0-9_=+/.-]{16,}`)

// HideTokens redacts tokens, for example in an error that quotes an argument.
func HideTokens(s string) string { return TokenPattern.ReplaceAllString(s, "(a token)") }
