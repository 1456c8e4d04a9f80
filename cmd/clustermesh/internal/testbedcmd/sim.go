//go:build linux && !client

package testbedcmd

import (
	"fmt"
	"io"
	"strconv"
	"sync"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/gossip/sim"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"

	"github.com/spf13/cobra"
)

func NewSimCommand(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("sim", "Simulate large meshes", "  clustermesh sim gossip", newSimGossipCommand(e))
}

// simResult is the JSON or YAML output of sim gossip.
type simResult struct {
	Rows []sim.Row      `json:"rows"`
	Real []sim.Measured `json:"real,omitempty"`
}

func newSimGossipCommand(e *cli.Env) *cobra.Command {
	o := sim.Defaults()
	f := render.FormatTable
	percent := []float64{0, 1, 5}
	most := 0
	cmd := &cobra.Command{
		Use:   "gossip",
		Short: "Simulate failure detection latency, traffic and false positives",
		Long: `Simulate node and cluster failures in meshes of the given sizes. Reports detection and
propagation latency, gossip traffic per node, and false positive rates. Needs no network
or privileges. The defaults take about a minute.

With --real, actual memberlist instances also run in process, in real time, for
comparison with the model. docs/develop/gossip.md explains the columns and the model's
limits.

Exit codes:
  0    success
  2    usage error
  130  interrupted`,
		Example: `  clustermesh sim gossip
  clustermesh sim gossip --nodes 5000 --clusters 1,3 --loss 0,1 --trials 1000
  clustermesh sim gossip --nodes 5000 --clusters 1 --probe-interval 200ms --retransmit-mult 4
  clustermesh sim gossip --nodes 10,100 --clusters 1 --real 100
  clustermesh sim gossip -o json | jq '.rows[] | select(.everywhereMs.p99 > 2000)'`,
		Args: cobra.NoArgs,
	}
	flags := cmd.Flags()
	flags.VarP(&f, "output", "o", "output format")
	flags.IntSliceVar(&o.Nodes, "nodes", o.Nodes, "total node counts to simulate")
	flags.IntSliceVar(&o.Clusters, "clusters", o.Clusters, "cluster counts to simulate; combinations with fewer than 3 nodes per cluster are skipped")
	flags.Float64SliceVar(&percent, "loss", percent, "packet loss `PERCENTAGES` to simulate")
	flags.IntVar(&o.Trials, "trials", o.Trials, "failures per combination")
	flags.Uint64Var(&o.Seed, "seed", o.Seed, "random seed; the same seed gives the same results")
	flags.DurationVar(&o.RTT, "rtt", o.RTT, "round-trip time within a cluster")
	flags.DurationVar(&o.MeshRTT, "mesh-rtt", o.MeshRTT, "round-trip time between clusters")
	flags.DurationVar(&o.Cluster.ProbeInterval, "probe-interval", o.Cluster.ProbeInterval, "probe interval in a cluster's gossip pool")
	flags.IntVar(&o.Cluster.SuspicionMult, "suspicion-mult", o.Cluster.SuspicionMult, "suspicion timeout multiplier in a cluster's gossip pool: 1 or 2")
	flags.IntVar(&o.Cluster.RetransmitMult, "retransmit-mult", o.Cluster.RetransmitMult, "retransmit multiplier in all gossip pools")
	flags.IntVar(&most, "real", most, fmt.Sprintf("also run real memberlist instances for up to `N` nodes (maximum %d)", sim.MaxReal))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		o.Loss = nil
		for _, p := range percent {
			o.Loss = append(o.Loss, p/100)
		}
		o.Mesh = gossip.MeshProfile(o.MeshRTT)
		o.Mesh.RetransmitMult = o.Cluster.RetransmitMult
		// Indirect probes need more than half of the interval, which memberlist does not check.
		o.Cluster.ProbeTimeout = min(o.Cluster.ProbeTimeout, o.Cluster.ProbeInterval*2/5)
		if most < 0 || most > sim.MaxReal {
			return cli.UsageError("--real %d: must be between 0 and %d", most, sim.MaxReal)
		}
		if err := o.Check(); err != nil {
			return cli.UsageError("%w", err)
		}
		return simGossip(e, cmd, o, most, f)
	}
	return cmd
}

func simGossip(e *cli.Env, cmd *cobra.Command, o sim.Options, most int, f render.Format) error {
	progress := &simProgress{w: e.Err, show: e.Terminal, now: e.Now, began: e.Now()}
	defer progress.clear()
	o.Progress = progress.rows
	var result simResult
	var err error
	if result.Rows, err = sim.Run(cmd.Context(), o); err != nil {
		return err
	}
	if most > 0 {
		progress.print("running real members …")
		if result.Real, err = sim.Compare(cmd.Context(), o, most); err != nil {
			return err
		}
	}
	progress.clear()
	if f != render.FormatTable {
		return render.Encode(e.Out, f, result, false)
	}
	p := e.Printer()
	p.Table(simTable(result.Rows))
	if most > 0 {
		p.Printf("\n")
		p.Table(realTable(result.Real))
	}
	return nil
}

// simTable has times in seconds.
func simTable(rows []sim.Row) *render.Table {
	t := render.NewTable("NODES", "CLUSTERS", "LOSS", "VERDICT P50", "P99", "EVERYWHERE P50", "P99", "MISSED", "CLUSTER P99",
		"MSG/S", "B/S", "SPEAKER B/S", "B/CHANGE", "FALSE ACCUSED/H", "FALSE DEAD/DAY")
	for _, r := range rows {
		cluster := "-"
		if r.ClusterEverywhere != nil {
			cluster = seconds(r.ClusterEverywhere.P99)
		}
		t.Add(r.Nodes, r.Clusters, percentText(r.Loss), seconds(r.Detected.P50), seconds(r.Detected.P99), seconds(r.Everywhere.P50),
			seconds(r.Everywhere.P99), percentText(r.Missed), cluster, tenths(r.PacketsPerSecond), rounded(r.BytesPerSecond),
			rounded(r.SpeakerBytesPerSecond), rounded(r.BytesPerChange), scientific(r.FalseAccusationsPerHour), scientific(r.FalseQuarantinesPerDay))
	}
	return t
}

func realTable(rows []sim.Measured) *render.Table {
	t := render.NewTable("POOL", "LOSS", "ENGINE", "DEATHS", "ACCUSED P50", "P99", "BY ALL P50", "P99", "MSG/S", "B/S", "FALSE ACCUSED/H")
	for _, r := range rows {
		t.Add(r.Members, percentText(r.Loss), r.Engine, r.Deaths, seconds(r.Accused.P50), seconds(r.Accused.P99), seconds(r.AccusedByAll.P50),
			seconds(r.AccusedByAll.P99), tenths(r.PacketsPerSecond), rounded(r.BytesPerSecond), scientific(r.FalseAccusationsPerHour))
	}
	return t
}

func seconds(ms float64) string    { return fmt.Sprintf("%.2f s", ms/1000) }
func percentText(x float64) string { return strconv.FormatFloat(100*x, 'g', 3, 64) + " %" }
func tenths(x float64) string      { return fmt.Sprintf("%.1f", x) }
func rounded(x float64) string     { return fmt.Sprintf("%.0f", x) }

func scientific(x float64) string {
	if x == 0 {
		return "0"
	}
	return fmt.Sprintf("%.0e", x)
}

// simProgress shows progress on a terminal once a simulation has run for a second.
type simProgress struct {
	mu      sync.Mutex
	w       io.Writer
	show    bool
	now     func() time.Time
	began   time.Time
	written bool
}

func (p *simProgress) rows(done, all int) { p.print(fmt.Sprintf("%d of %d rows …", done, all)) }

func (p *simProgress) print(text string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.show && p.now().Sub(p.began) > time.Second {
		fmt.Fprintf(p.w, "\r\x1b[K%s", text)
		p.written = true
	}
}

// clear erases the progress line.
func (p *simProgress) clear() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.written {
		fmt.Fprint(p.w, "\r\x1b[K")
		p.written = false
	}
}
