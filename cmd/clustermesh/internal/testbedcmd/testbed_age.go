//go:build linux && !client && !image

package testbedcmd

import (
	"errors"
	"fmt"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

func newTestbedAgeCommand() *cobra.Command {
	var o testbed.AgeOptions
	var keep bool
	cmd := withOutput(&cobra.Command{
		Use:   "age CLUSTER/NODE",
		Short: "Fill a node's connection tables, as weeks of use would",
		Long: `Send short connections through a node: closed, reset, refused, unanswered and denied
ones, UDP exchanges and DNS queries. They go to node ports, to cluster IPs and to an
external host, under a policy with DNS rules. Their number follows the capacity of the
node's tables, so "testbed up --max-connections 1024" makes this quick.

The command creates pods, Services and a policy in the namespace testbed-age, and
deletes them afterwards. It needs a test-bed without Kubernetes.

Connections that do not go as intended count as failed, and do not change the exit code.`,
		Example: `  clustermesh testbed age east/node1
  clustermesh testbed age east/node1 --turnover 10 --keep
  clustermesh testbed age east/node1 --connections 150000 -o json`,
		Args: cobra.ExactArgs(1),
	}, func(cmd *cobra.Command, args []string) (*testbed.AgeResult, error) {
		if o.Turnover < 1 || (cmd.Flags().Changed("connections") && o.Connections < 1) {
			return nil, errors.New("--turnover and --connections must be at least 1")
		}
		o.Progress = func(e testbed.Event) { fmt.Fprintf(cmd.ErrOrStderr(), "%6.2fs  %s\n", e.Elapsed.Seconds(), e.Text) }
		result, err := ageNode(cmd, args[0], o, keep)
		if err != nil && cmd.Context().Err() != nil {
			return nil, &cli.ExitError{Code: cli.ExitInterrupted, Err: fmt.Errorf("interrupted: %w", err)}
		}
		return result, err
	}, printAged)
	cmd.Flags().IntVar(&o.Turnover, "turnover", testbed.DefaultTurnover, "connections per table, as a `MULTIPLE` of its capacity")
	cmd.Flags().IntVar(&o.Connections, "connections", 0, "`NUMBER` of connections per table, instead of --turnover")
	cmd.Flags().BoolVar(&keep, "keep", false, "keep the pods, Services and policy until the next run")
	cmd.MarkFlagsMutuallyExclusive("turnover", "connections")
	return cmd
}

func ageNode(cmd *cobra.Command, name string, o testbed.AgeOptions, keep bool) (*testbed.AgeResult, error) {
	node, err := testbed.ParseNode(name)
	if err != nil {
		return nil, err
	}
	bed, err := openBed(cmd)
	if err != nil {
		return nil, err
	}
	ager, err := bed.NewAger(cmd.Context(), node)
	if err != nil {
		return nil, err
	}
	defer ager.Close()
	result, err := ager.Run(cmd.Context(), o)
	if !keep {
		err = errors.Join(err, ager.Remove(cmd.Context()))
	}
	return result, err
}

func printAged(p *render.Printer, r *testbed.AgeResult) {
	p.Printf("%s handled %d connections in %.1f s. Its largest table holds %d.\n\n", r.Node, r.Connections, r.Seconds, r.Capacity)
	t := render.NewTable("PATH", "CLOSED", "RESET", "REFUSED", "UNANSWERED", "DENIED", "UDP", "FAILED")
	for _, path := range r.Paths {
		n := path.Outcomes
		t.Add(path.Name, n["closed"], n["reset"], n["refused"], n["unanswered"], n["denied"], n["udp"], path.Failed)
	}
	p.Table(t)
	for _, path := range r.Paths {
		if path.Failed > 0 {
			p.Printf("Last failure of %s: %s\n", path.Name, path.Error)
		}
	}
	if len(r.Resources) == 0 {
		return
	}
	p.Printf("\n")
	t = render.NewTable("RESOURCE", "USED", "CAPACITY", "LOST")
	for _, resource := range r.Resources {
		if resource.Used > 0 || resource.Lost > 0 || strings.HasSuffix(resource.Name, "-connections") {
			t.Add(resource.Name, resource.Used, resource.Capacity, resource.Lost)
		}
	}
	p.Table(t)
}
