//go:build linux && !client && !image

package testbedcmd

import (
	"fmt"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

func newTestbedScaleCommand() *cobra.Command {
	o := testbed.ScaleOptions{}
	cmd := withOutput(&cobra.Command{
		Use:   "scale",
		Short: "Measure agent resource use with many Services",
		Long: `Start two Kubernetes clusters and create many global Services in one. Once all agents
have synced, remove and re-add endpoints of the largest Service, first one at a time and
then in a burst.

Reports CPU time and bytes sent to etcd, less the idle baseline, for three agents: the
publisher, another in its cluster, and one in the peer. Use an idle machine, because
other processes compete for CPU caches.

With --peers, Kubernetes is not used. The Services and their nodes, identities and pod
addresses are written straight into the etcds of that many peer clusters. One agent then
starts and imports them all, with its limits raised as needed. Pods are added to its node
meanwhile, and the longest wait is reported.`,
		Example: `  clustermesh testbed scale
  clustermesh testbed scale --services 1000 --endpoints 20000 -o json
  clustermesh testbed scale --peers 4 --endpoints 1000000`,
		Args: cobra.NoArgs,
	}, func(cmd *cobra.Command, _ []string) (*testbed.ScaleResult, error) {
		if cmd.Flags().Changed("dir") {
			o.Dir = testbedDir(cmd)
		}
		o.Progress = func(e testbed.Event) { fmt.Fprintf(cmd.ErrOrStderr(), "%6.2fs  %s\n", e.Elapsed.Seconds(), e.Text) }
		result, err := testbed.Scale(cmd.Context(), o)
		if err != nil && cmd.Context().Err() != nil {
			return nil, &cli.ExitError{Code: cli.ExitInterrupted, Err: fmt.Errorf("interrupted: %w", err)}
		}
		return result, err
	}, printScale)
	cmd.Flags().IntVar(&o.Services, "services", 10_000, "number of Services")
	cmd.Flags().IntVar(&o.Endpoints, "endpoints", 100_000, "total number of endpoints")
	cmd.Flags().IntVar(&o.Largest, "largest", 10_000, "number of endpoints in the Service that is changed")
	cmd.Flags().IntVar(&o.Alone, "changes", 240, "number of isolated changes, about two per second")
	cmd.Flags().IntVar(&o.Row, "row", 1000, "number of changes in the burst")
	cmd.Flags().Float64Var(&o.Rate, "rate", 100, "changes per second in the burst")
	cmd.Flags().IntVar(&o.Peers, "peers", 0, "write into the etcds of this `NUMBER` of peers instead of using Kubernetes")
	cmd.Flags().IntVar(&o.Nodes, "nodes", 0, "with --peers, the minimum `NUMBER` of nodes in all peers together")
	cmd.Flags().StringVar(&o.Bundle, "bundle", "", "save the last agent's bundle, with profiles of a burst, to `FILE`")
	cmd.Flags().StringVar(&o.Binary, "binary", "", "measure this clustermesh binary `FILE` instead of the running one")
	cmd.Flags().StringVar(&o.KubernetesProgram, "kubernetes-program", "", "use this prebuilt testbed/thirdparty/kubernetes binary `FILE`")
	return cmd
}

func printScale(p *render.Printer, r *testbed.ScaleResult) {
	p.Printf("%d services with %d endpoints, %d of them in one service\n\n", r.Services, r.Endpoints, r.Largest)
	t := render.NewTable("AGENT", "PART", "RSS MB", "AFTER CHANGES", "PEAK", "BPF MAPS MB", "CPU WITHOUT CHANGES")
	for _, a := range r.Agents {
		t.Add(a.Node, a.Part, megabytes(a.RSSBytes), megabytes(a.FinalRSSBytes), megabytes(a.PeakRSSBytes), megabytes(a.MapBytes), fmt.Sprintf("%.1f %%", 100*a.IdleCPU))
	}
	p.Table(t)
	if len(r.Stores) > 0 {
		sync := r.Agents[0].Sync
		p.Printf("\nThe agent imported them and %d nodes in %.1f s, with %.1f s of CPU time\n", r.Nodes, sync.Seconds, sync.CPUSeconds)
		p.Printf("Pods added meanwhile: %d, with a longest wait of %.2f s\n\n", sync.Pods, sync.PodWaitSeconds)
		t = render.NewTable("ETCD", "ENDPOINTS", "ENTRIES", "RSS MB", "DATABASE MB")
		for _, s := range r.Stores {
			t.Add(s.Cluster, s.Endpoints, s.Entries, megabytes(s.RSSBytes), megabytes(uint64(s.DatabaseBytes)))
		}
		p.Table(t)
	}
	p.Printf("\nAdditional cost per endpoint change\n\n")
	t = render.NewTable("PART", "CHANGES", "CPU MS", "MEDIAN", "BYTES TO ETCD", "IN THE KERNEL AFTER MS", "P99")
	for _, a := range r.Agents {
		if c := a.Alone; c != nil {
			t.Add(a.Part, "alone", fmt.Sprintf("%.2f", c.CPUMS), fmt.Sprintf("%.2f", c.MedianCPUMS), fmt.Sprintf("%.0f", c.SentBytes), c.KernelMS.P50, c.KernelMS.P99)
		}
		if c := a.Row; c != nil {
			t.Add(a.Part, "in a row", fmt.Sprintf("%.2f", c.CPUMS), "", fmt.Sprintf("%.0f", c.SentBytes), "", "")
		}
	}
	p.Table(t)
}

func megabytes(bytes uint64) string { return fmt.Sprintf("%.0f", float64(bytes)/1e6) }
