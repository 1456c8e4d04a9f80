package diagnosecmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s"
	"causeway/k8s/probes"
	"causeway/k8s/remote"
	"causeway/observe/api"
	"causeway/observe/diagnose/connectivity"
	"causeway/observe/diagnose/connectivity/probe"

	"github.com/spf13/cobra"
)

func NewConnectivityCommand(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("connectivity", "Test connected clusters with probe pods",
		"  clustermesh connectivity test --context east --context west",
		newConnectivityTestCommand(e), newConnectivityCleanupCommand(e), newProbeServerCommand(), newProbeClientCommand(e))
}

type connectivityFlags struct {
	connectivity.Config
	pods    probes.Options
	timeout time.Duration
	format  render.Format
}

func newConnectivityTestCommand(e *cli.Env) *cobra.Command {
	f := connectivityFlags{format: render.FormatTable}
	cmd := &cobra.Command{
		Use:   "test --context NAME --context NAME...",
		Short: "Check pods, Services, DNS, MTU and policy between clusters",
		Long: `Start two probe pods in each cluster, in a new namespace, and check every pair of clusters in
both directions and IP families: pod to pod, MTU, global Services at L4 and L7, DNS and
network policy. Then delete the namespace. The pods use the agents' image and pull secrets.
See docs/use/troubleshooting.md#connectivity-test for the checks and the RBAC permissions.

Exit codes:
  0    no check failed
  1    a check failed, or the test could not complete
  2    wrong usage
  130  interrupted`,
		Example: `  clustermesh connectivity test --context east --context west

  # Keep the pods, to investigate a failure
  clustermesh connectivity test --context east --context west --keep`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return testConnectivity(e, cmd, f) },
	}
	flags := cmd.Flags()
	flags.DurationVar(&f.timeout, "timeout", 10*time.Minute, "time limit for the whole test, without the cleanup")
	// Cluster DNS caches a missing name for up to 30 s.
	flags.DurationVar(&f.RetryTimeout, "check-timeout", 45*time.Second, "how long to retry a failing check")
	flags.BoolVar(&f.Keep, "keep", false, "keep the namespace and its pods")
	flags.StringSliceVar(&f.Skip, "skip", nil, "`CHECKS` to leave out: "+strings.Join(connectivity.Optional, ", "))
	flags.StringVar(&f.pods.Image, "image", "", "Causeway `IMAGE` for the probe pods (default: the agents')")
	flags.StringVar(&f.pods.NodeSelector, "node-selector", "", "label `SELECTOR` for the probe pods' nodes")
	e.OutputFlag(cmd, &f.format)
	return cmd
}

func (f connectivityFlags) check(cmd *cobra.Command) error {
	for _, name := range f.Skip {
		if !slices.Contains(connectivity.Optional, name) {
			return cli.UsageError("--skip %q: must be one of %s", name, strings.Join(connectivity.Optional, ", "))
		}
	}
	switch {
	case f.timeout <= 0 || f.RetryTimeout <= 0:
		return cli.UsageError("--timeout and --check-timeout must be positive")
	case cmd.Flags().Changed("node"):
		return cli.UsageError("--node does not apply: select the probe pods' nodes with --node-selector")
	}
	return nil
}

func testConnectivity(e *cli.Env, cmd *cobra.Command, f connectivityFlags) error {
	if err := f.check(cmd); err != nil {
		return err
	}
	f.pods.Lifetime = f.timeout + time.Minute
	names, clusters, err := probeClusters(e, cmd, f.pods)
	if err != nil {
		return err
	}
	if len(names) < 2 {
		return cli.UsageError("the test needs at least two clusters: specify --context for each, or --all-contexts")
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), f.timeout)
	defer cancel()
	for i, c := range clusters {
		if err := c.FindAgents(ctx); e.AllContexts && errors.Is(err, remote.ErrNotInstalled) {
			fmt.Fprintf(e.Err, "skipping %s: Causeway is not installed\n", render.Printable(names[i]))
			continue
		} else if err != nil {
			return fmt.Errorf("%s: %w", names[i], err)
		}
		agent := api.NewDialingClient(names[i], c.DialAgent).RequireSupported()
		defer agent.Close()
		f.Clusters = append(f.Clusters, connectivity.Cluster{Context: names[i], Agent: agent, Probes: c})
	}
	if len(f.Clusters) < 2 {
		return errors.New("fewer than two of the kubeconfig's clusters have Causeway installed")
	}
	f.Namespace = api.NewTestNamespace()
	f.Progress = func(text string) { fmt.Fprintln(e.Err, render.Printable(text)) }
	f.Result = func(connectivity.Result) {}
	p := e.Printer()
	if f.format == render.FormatTable {
		f.Result = func(r connectivity.Result) { printCheck(p, r) }
	}
	report, err := connectivity.Run(ctx, f.Config)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = fmt.Errorf("not finished within --timeout %s: %w", f.timeout, err)
	}
	if f.format != render.FormatTable {
		err = errors.Join(err, render.Encode(e.Out, f.format, report, false))
	} else if err == nil {
		p.Printf("%d passed, %d failed, %d skipped\n", report.Count(connectivity.Passed), report.Count(connectivity.Failed), report.Count(connectivity.Skipped))
	}
	switch {
	case err != nil && cmd.Context().Err() != nil:
		return &cli.ExitError{Code: cli.ExitInterrupted, Err: err}
	case err != nil || !report.OK:
		return &cli.ExitError{Code: cli.ExitFailed, Err: err}
	}
	return nil
}

func printCheck(p *render.Printer, r connectivity.Result) {
	color := map[connectivity.Status]string{connectivity.Passed: render.Green, connectivity.Failed: render.Red, connectivity.Skipped: render.Yellow}[r.Status]
	p.Printf("%s  %s -> %s  %-14s  %-4s  %s\n", p.Paint(color, fmt.Sprintf("%-7s", r.Status)), render.Printable(r.From), render.Printable(r.To), r.Check, r.Family, render.Printable(r.Detail))
	if r.Fix != "" {
		p.Printf("         fix: %s\n", render.Printable(r.Fix))
	}
}

// probeClusters returns a client for each context of the command line.
func probeClusters(e *cli.Env, cmd *cobra.Command, o probes.Options) (names []string, clusters []*probes.Cluster, err error) {
	if names, err = e.Contexts(cmd); err != nil {
		return nil, nil, err
	}
	kubeconfig, _ := cmd.Flags().GetString("kubeconfig")
	for i, name := range names {
		if slices.Contains(names[:i], name) {
			return nil, nil, cli.UsageError("--context %s is given twice", name)
		}
		rest, err := k8s.RESTConfig(kubeconfig, name, false)
		if err != nil {
			return nil, nil, cli.UsageError("%v", err)
		}
		c, err := probes.Open(rest, o)
		if err != nil {
			return nil, nil, cli.UsageError("%v", err)
		}
		clusters = append(clusters, c)
	}
	return names, clusters, nil
}

func newConnectivityCleanupCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "cleanup --context NAME...",
		Short: "Delete the probe pods of kept and killed tests",
		Long: `Delete the namespaces that "connectivity test --keep" or a killed test left. Tests in
progress are not affected; telling them apart takes 20 s.`,
		Example: "  clustermesh connectivity cleanup --context east --context west",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			names, clusters, err := probeClusters(e, cmd, probes.Options{})
			if err != nil {
				return err
			}
			if len(names) == 0 {
				return cli.UsageError("specify the clusters with --context or --all-contexts")
			}
			notes := make([][]string, len(names))
			errs := make([]error, len(names))
			var all sync.WaitGroup
			for i, c := range clusters {
				all.Go(func() { notes[i], errs[i] = c.Cleanup(cmd.Context()) })
			}
			all.Wait()
			for i, name := range names {
				if errs[i] != nil {
					errs[i] = fmt.Errorf("%s: %w", name, errs[i])
				} else if len(notes[i]) == 0 {
					notes[i] = []string{"nothing to delete"}
				}
				for _, note := range notes[i] {
					fmt.Fprintf(e.Out, "%s: %s\n", render.Printable(name), render.Printable(note))
				}
			}
			return errors.Join(errs...)
		},
	}
}

func newProbeServerCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "serve NAME",
		Short:   "Respond to probes (runs in a probe pod)",
		Example: "  clustermesh connectivity serve default/east-a",
		Hidden:  true,
		Args:    cobra.ExactArgs(1),
		RunE:    func(cmd *cobra.Command, args []string) error { return probe.ListenAndServe(cmd.Context(), args[0]) },
	}
}

func newProbeClientCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "probe",
		Short:   "Run the probes that stdin lists as JSON (runs in a probe pod)",
		Example: "  clustermesh connectivity probe",
		Hidden:  true,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var batch probe.Batch
			if err := json.NewDecoder(e.Stdin()).Decode(&batch); err != nil {
				return fmt.Errorf("read probes: %w", err)
			}
			return json.NewEncoder(e.Out).Encode(batch.Run(cmd.Context()))
		},
	}
}
