package cli

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/render"

	"github.com/spf13/cobra"
)

// console holds the standard streams, and the settings that format output.
type Console struct {
	In       io.Reader
	Out, Err io.Writer
	// Terminal, TerminalIn and TerminalErr are true if out, in and err are
	// terminals. Hints for people are written to err only if it is one.
	Terminal, TerminalIn, TerminalErr bool

	Now    func() time.Time
	Getenv func(string) string
	// Width returns the terminal's width. Tables are truncated to it, unless wide
	// is set.
	Width func() int
	wide  bool
	// verbose gives a terminal the full output, which pipes always get.
	verbose bool
}

// OutputFlag gives a command -o.
func (con *Console) OutputFlag(cmd *cobra.Command, f *render.Format) { FormatFlag(cmd, f, &con.wide) }

func FormatFlag(cmd *cobra.Command, f *render.Format, isWide *bool) {
	cmd.Flags().VarP(outputValue{f, isWide}, "output", "o", "output `FORMAT`: table, wide (not truncated), json or yaml")
	_ = cmd.RegisterFlagCompletionFunc("output", cobra.FixedCompletions(
		[]string{string(render.FormatTable), wide, string(render.FormatJSON), string(render.FormatYAML)}, cobra.ShellCompDirectiveNoFileComp))
}

// VerboseFlag gives a command -v.
func (con *Console) VerboseFlag(cmd *cobra.Command, usage string) {
	cmd.Flags().BoolVarP(&con.verbose, "verbose", "v", false, usage+" (the default unless on a terminal)")
}

// summarize reports whether to print a summary instead of the full output.
func (con *Console) Summarize() bool { return con.Terminal && !con.verbose && !con.wide }

// wide is a table as wide as it takes.
const wide = "wide"

// outputValue is a format that may be a wide table, too.
type outputValue struct {
	*render.Format
	wide *bool
}

func (t outputValue) Type() string { return "table|wide|json|yaml" }

func (t outputValue) Set(s string) error {
	if *t.wide = s == wide; *t.wide {
		s = string(render.FormatTable)
	}
	return t.Format.Set(s)
}

func (con *Console) Printer() *render.Printer {
	p := &render.Printer{W: con.Out, Colour: con.Terminal && con.Getenv("NO_COLOR") == "", Now: con.Now()}
	if con.Terminal && !con.wide && con.Width != nil {
		p.Width = con.Width()
	}
	return p
}

// confirm asks a person, and refuses where there is none.
func (con *Console) Confirm(question string) error {
	if !con.TerminalIn {
		return UsageError("cannot ask for confirmation without a terminal: pass --yes")
	}
	fmt.Fprintf(con.Err, "%s [y/N] ", render.Printable(question))
	var answer string
	_, _ = fmt.Fscanln(con.In, &answer)
	if a := strings.ToLower(answer); a != "y" && a != "yes" {
		return &ExitError{ExitFailed, errors.New("not confirmed; nothing was changed")}
	}
	return nil
}
