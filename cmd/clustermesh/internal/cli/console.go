package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/render"

	"github.com/spf13/cobra"
)

// Console holds the standard streams, and the settings that format output.
type Console struct {
	In       io.Reader
	Out, Err io.Writer
	// Interrupted is closed by Ctrl-C. It may be nil.
	Interrupted <-chan struct{}
	// Warnings, if set, gets a copy of each line that is a warning. A command that
	// runs another one uses it to show only those.
	Warnings io.Writer
	// Terminal, TerminalIn and TerminalErr are true if Out, In and Err are
	// terminals. Hints are written to Err only if it is one.
	Terminal, TerminalIn, TerminalErr bool

	Now    func() time.Time
	Getenv func(string) string
	// Width returns the terminal's width. Tables are fitted to it, unless wide
	// is set.
	Width func() int
	wide  bool
	// verbose asks for the full output.
	verbose bool
}

// OutputFlag adds -o to a command.
func (con *Console) OutputFlag(cmd *cobra.Command, f *render.Format) { FormatFlag(cmd, f, &con.wide) }

// FormatFlag is OutputFlag for commands without a Console.
func FormatFlag(cmd *cobra.Command, f *render.Format, isWide *bool) {
	cmd.Flags().VarP(outputValue{f, isWide}, "output", "o", "output `FORMAT`: table, wide (all columns), json or yaml")
	_ = cmd.RegisterFlagCompletionFunc("output", cobra.FixedCompletions(
		[]string{string(render.FormatTable), wide, string(render.FormatJSON), string(render.FormatYAML)}, cobra.ShellCompDirectiveNoFileComp))
}

// VerboseFlag adds -v to a command.
func (con *Console) VerboseFlag(cmd *cobra.Command, usage string) {
	con.DetailsFlag(cmd, usage+" (the default unless on a terminal)")
}

// DetailsFlag is VerboseFlag for a command that prints the same text to a pipe as to a terminal.
func (con *Console) DetailsFlag(cmd *cobra.Command, usage string) {
	cmd.Flags().BoolVarP(&con.verbose, "verbose", "v", false, usage)
}

// Detailed reports whether --verbose or -o wide was given.
func (con *Console) Detailed() bool { return con.verbose || con.wide }

// Summarize reports whether to print a summary instead of the full output.
func (con *Console) Summarize() bool { return con.Terminal && !con.Detailed() }

// Wide reports whether -o wide was given.
func (con *Console) Wide() bool { return con.wide }

// wide is the value of -o for a table with all columns.
const wide = "wide"

// outputValue is the value of -o: a format, or wide.
type outputValue struct {
	*render.Format
	wide *bool
}

func (t outputValue) Type() string { return "table|wide|json|yaml" }

func (t outputValue) Set(s string) error {
	*t.wide = s == wide
	if *t.wide {
		s = string(render.FormatTable)
	}
	return t.Format.Set(s)
}

// Printer returns a printer for Out.
func (con *Console) Printer() *render.Printer {
	p := &render.Printer{W: con.Out, Colour: con.Terminal && con.Getenv("NO_COLOR") == "", Now: con.Now()}
	if con.Terminal && !con.wide && con.Width != nil {
		p.Width = con.Width()
	}
	return p
}

// Warnf writes a warning to Err, as a line.
func (con *Console) Warnf(format string, args ...any) {
	line := "warning: " + fmt.Sprintf(format, args...) + "\n"
	fmt.Fprint(con.Err, line)
	con.CopyWarning(line)
}

// CopyWarning passes on a line that is a warning, and that the caller has printed itself.
func (con *Console) CopyWarning(line string) {
	if con.Warnings != nil {
		fmt.Fprint(con.Warnings, line)
	}
}

// Confirm prompts for confirmation, and fails without a terminal.
func (con *Console) Confirm(question string) error {
	if !con.TerminalIn {
		return UsageError("cannot ask for confirmation without a terminal: pass --yes")
	}
	fmt.Fprintf(con.Err, "%s [y/N] ", render.Printable(question))
	var response string
	if _, err := fmt.Fscanln(con.Stdin(), &response); errors.Is(err, context.Canceled) {
		return err
	}
	if a := strings.ToLower(response); a != "y" && a != "yes" {
		return &ExitError{ExitFailed, errors.New("not confirmed; nothing was changed")}
	}
	return nil
}
