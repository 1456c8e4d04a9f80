//go:build linux && !client && !image

package testbedcmd

import (
	"encoding/json"
	"errors"
	"fmt"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

func newTestbedFailoverCommand(e *cli.Env) *cobra.Command {
	o := testbed.FailoverOptions{}
	f := failoverFormat("text")
	cmd := &cobra.Command{
		Use:   "failover",
		Short: "Measure node and cluster failover time",
		Long: `Start clusters with a backend on every node and open connections from each cluster.
Repeatedly kill a random node, measure when each surviving node stops selecting its
backends, and restart it. Then do the same for whole clusters, and print a histogram.

Exit codes:
  0    p99 targets met: 2 s for a node, 5 s for a cluster, 2 s for cluster recovery
  1    a target was missed, or the run failed
  2    usage error
  130  interrupted`,
		Example: `  clustermesh testbed failover
  clustermesh testbed failover --kills 0 --cluster-kills 20
  clustermesh testbed failover --kills 200 -o csv >failover.csv`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cmd.Flags().Changed("dir") {
				o.Dir = testbedDir(cmd)
			}
			return runFailover(e, cmd, o, f)
		},
	}
	cmd.Flags().VarP(&f, "output", "o", "output format: histograms (text), all rounds (json) or per-node times (csv)")
	cmd.Flags().IntVar(&o.Clusters, "clusters", 3, "number of clusters")
	cmd.Flags().IntVar(&o.Nodes, "nodes", 3, "nodes per cluster")
	cmd.Flags().IntVar(&o.Kills, "kills", 50, "number of node failures")
	cmd.Flags().IntVar(&o.ClusterKills, "cluster-kills", 0, "number of cluster failures")
	cmd.Flags().Float64Var(&o.Rate, "rate", 300, "new connections per second from each cluster")
	return cmd
}

// failoverFormat is the value of --output.
type failoverFormat string

func (f *failoverFormat) String() string { return string(*f) }
func (f *failoverFormat) Type() string   { return "text|json|csv" }
func (f *failoverFormat) Set(s string) error {
	if s != "text" && s != "json" && s != "csv" {
		return fmt.Errorf("must be text, json or csv")
	}
	*f = failoverFormat(s)
	return nil
}

func runFailover(e *cli.Env, cmd *cobra.Command, o testbed.FailoverOptions, f failoverFormat) error {
	p := e.Printer()
	if f == "text" {
		o.Report = func(r testbed.FailoverRound, n, of int) { printFailoverRound(p, r, n, of) }
	}
	result, err := testbed.Failover(cmd.Context(), o)
	if result != nil {
		err = errors.Join(err, printFailover(p, result, f))
	}
	switch {
	case err != nil && cmd.Context().Err() != nil:
		return &cli.ExitError{Code: cli.ExitInterrupted, Err: fmt.Errorf("interrupted: %w", err)}
	case err == nil && !result.OK:
		return &cli.ExitError{Code: cli.ExitFailed}
	}
	return showLog(cmd, err)
}

func printFailoverRound(p *render.Printer, r testbed.FailoverRound, n, of int) {
	verdict := fmt.Sprintf("removed from every datapath after %.0f ms", longest(r.OutMS))
	if len(r.Late) > 0 {
		verdict = p.Paint(render.Red, fmt.Sprintf("still in the datapath of %v", r.Late))
	}
	p.Printf("%3d/%d  %s %s: %s, back in %.0f ms; %d of %d requests failed\n", n, of, r.Kind, r.Victim, verdict, longest(r.BackMS), r.Failed, r.Requests)
}

func longest(ms map[string]float64) (most float64) {
	for _, v := range ms {
		most = max(most, v)
	}
	return most
}

func printFailover(p *render.Printer, r *testbed.FailoverResult, f failoverFormat) error {
	switch f {
	case "json":
		return json.NewEncoder(p.W).Encode(r)
	case "csv":
		return r.WriteCSV(p.W)
	}
	printFailoverSummary(p, "node", r.Node)
	printFailoverSummary(p, "cluster", r.Cluster)
	for _, b := range r.Broken {
		p.Printf("\n%s\n", p.Paint(render.Red, "NOT AS PROMISED: "+b))
	}
	if r.OK {
		p.Printf("\n%s\n", p.Paint(render.Green, "as promised"))
	}
	return nil
}

func printFailoverSummary(p *render.Printer, kind string, s testbed.FailoverSummary) {
	if s.Kills == 0 {
		return
	}
	p.Printf("\n%s\n", p.Paint(render.Bold, fmt.Sprintf("Time from killing a %s until each remaining datapath stops sending it new connections (kills: %d)", kind, s.Kills)))
	p.Printf("%s", s.Out.Histogram())
	t := render.NewTable("MS", "SAMPLES", "P50", "P90", "P99", "MAX")
	t.Add("out", s.Out.Samples, s.Out.P50, s.Out.P90, s.Out.P99, s.Out.Max)
	t.Add("back", s.Back.Samples, s.Back.P50, s.Back.P90, s.Back.P99, s.Back.Max)
	p.Table(t)
	if s.Late > 0 {
		p.Printf("never removed: %d\n", s.Late)
	}
	p.Printf("%d of %d requests failed; %d of them were sent after the client's datapath had removed the dead %s\n", s.Failed, s.Requests, s.Stray, kind)
}
