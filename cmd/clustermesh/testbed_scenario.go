//go:build linux && !client

package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"causeway/testbed"

	"github.com/spf13/cobra"
)

func newTestbedScenarioCommand(e *env) *cobra.Command {
	var check bool
	o := testbed.ScenarioOptions{}
	cmd := &cobra.Command{
		Use:   "scenario FILE",
		Short: "Run a fault injection scenario",
		Long: `Start the clusters that FILE describes, run its steps until one fails, and clean up. See
docs/develop/scenarios.md for the language and testbed/testdata/scenarios for examples.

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
				return usageError("specify the scenario file: %s", cmd.UseLine())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.Distance.Validate(); err != nil {
				return usageError("%w", err)
			}
			o.File = args[0]
			if cmd.Flags().Changed("dir") {
				o.Dir = testbedDir(cmd)
			}
			if check {
				return checkScenario(cmd, o)
			}
			return e.scenario(cmd, o)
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

func (e *env) scenario(cmd *cobra.Command, o testbed.ScenarioOptions) error {
	p, began := e.printer(), e.now()
	o.Report = func(event testbed.ScenarioEvent) { printScenarioEvent(p, event) }
	err := testbed.RunScenario(cmd.Context(), o)
	switch {
	case err == nil:
		p.printf("\n%s: all steps passed (%.1fs)\n", filepath.Base(o.File), e.now().Sub(began).Seconds())
	case errors.Is(err, context.Canceled) && cmd.Context().Err() != nil:
		return &exitError{exitInterrupted, fmt.Errorf("interrupted: %w", err)}
	}
	return showLog(cmd, err)
}

// printScenarioEvent prints a step that is done on a line of its own.
func printScenarioEvent(p *printer, e testbed.ScenarioEvent) {
	if !e.Done {
		return
	}
	line, verdict := "", p.paint(green, "ok    ")
	if e.Line > 0 {
		line = fmt.Sprint(e.Line)
	}
	if e.Err != nil {
		verdict = p.paint(red, "FAILED")
	}
	detail := ""
	if e.Detail != "" {
		detail = p.paint(faint, "  "+e.Detail)
	}
	p.printf("%s %7s  %4s  %s%s\n", verdict, e.Took.Round(10*time.Millisecond), line, printable(e.Step), detail)
}
