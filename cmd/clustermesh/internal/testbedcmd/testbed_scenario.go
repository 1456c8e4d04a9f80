//go:build linux && !client && !image

package testbedcmd

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

func newTestbedScenarioCommand(e *cli.Env) *cobra.Command {
	var check bool
	o := testbed.ScenarioOptions{}
	cmd := &cobra.Command{
		Use:   "scenario FILE",
		Short: "Run a fault injection scenario",
		Long: `Start the clusters that FILE describes, run its steps until one fails, and clean up. See
docs/develop/testing.md#scenarios for the language and testbed/testdata/scenarios for examples.

The scenario uses its own test-bed unless you pass --dir. With --rtt, each of its
deadlines is extended by four RTTs.

Exit codes:
  0    all steps passed
  1    a step failed; the error names the line
  2    usage error
  130  interrupted`,
		Example: `  clustermesh testbed scenario testbed/testdata/scenarios/node-kill.txt
  clustermesh testbed scenario mine.txt --keep  # inspect with --dir ` + testbed.ScenarioDir + `
  clustermesh testbed scenario mine.txt --rtt 250ms --loss 2 --transit
  clustermesh testbed scenario mine.txt --check`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.UsageError("specify the scenario file: %s", cmd.UseLine())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.Distance.Validate(); err != nil {
				return cli.UsageError("%w", err)
			}
			o.File = args[0]
			if cmd.Flags().Changed("dir") {
				o.Dir = testbedDir(cmd)
			}
			if check {
				return checkScenario(cmd, o)
			}
			return runScenario(e, cmd, o)
		},
	}
	cmd.Flags().BoolVar(&o.Soak, "soak", false, "use the steps' longer soak durations")
	cmd.Flags().BoolVar(&o.SameRanges, "same-ranges", false, "use the same pod and Service CIDRs in all clusters")
	cmd.Flags().BoolVar(&o.Transit, "transit", false,
		"put the clusters behind NAT routers, so that they connect over transit")
	distanceFlags(cmd, &o.Distance)
	cmd.Flags().BoolVar(&o.Keep, "keep", false, "leave the test-bed running")
	cmd.Flags().BoolVar(&check, "check", false, "validate the scenario without running it")
	return cmd
}

func checkScenario(cmd *cobra.Command, o testbed.ScenarioOptions) error {
	s, err := testbed.ReadScenario(o.File, o.Soak)
	if err == nil {
		fmt.Fprintf(cmd.OutOrStdout(), "%s is valid; steps: %d\n", s.Name, s.Steps())
	}
	return err
}

func runScenario(e *cli.Env, cmd *cobra.Command, o testbed.ScenarioOptions) error {
	p := e.Printer()
	began := e.Now()
	o.Report = func(event testbed.ScenarioEvent) { printScenarioEvent(p, event) }
	err := testbed.RunScenario(cmd.Context(), o)
	switch {
	case err == nil:
		p.Printf("\n%s: all steps passed (%.1fs)\n", filepath.Base(o.File), e.Now().Sub(began).Seconds())
	case errors.Is(err, context.Canceled) && cmd.Context().Err() != nil:
		return &cli.ExitError{Code: cli.ExitInterrupted, Err: fmt.Errorf("interrupted: %w", err)}
	}
	return showLog(cmd, err)
}

// printScenarioEvent prints a line for a finished step.
func printScenarioEvent(p *render.Printer, e testbed.ScenarioEvent) {
	if !e.Done {
		return
	}
	line := ""
	verdict := p.Paint(render.Green, "ok    ")
	if e.Line > 0 {
		line = fmt.Sprint(e.Line)
	}
	if e.Err != nil {
		verdict = p.Paint(render.Red, "FAILED")
	}
	detail := ""
	if e.Detail != "" {
		detail = p.Paint(render.Faint, "  "+e.Detail)
	}
	p.Printf("%s %7s  %4s  %s%s\n", verdict, e.Took.Round(10*time.Millisecond), line, render.Printable(e.Step), detail)
}
