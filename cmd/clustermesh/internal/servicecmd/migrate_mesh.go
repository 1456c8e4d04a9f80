package servicecmd

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/cilium"
	"causeway/internal/wait"
	"causeway/k8s/install"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// meshMigration is one run of "migrate mesh".
type meshMigration struct {
	e   *cli.Env
	cmd *cobra.Command
	// execute runs another command line.
	execute func(context.Context, []string) error

	install, all, undo, finish, force bool
	services                          []string
	namespace                         string
	timeout                           time.Duration
	format                            render.Format

	clusters []*meshCluster
}

func newMigrateMeshCommand(e *cli.Env, execute func(context.Context, []string) error) *cobra.Command {
	m := &meshMigration{e: e, execute: execute, format: render.FormatTable}
	m.cmd = &cobra.Command{
		Use:   "mesh [-- INSTALL_FLAGS]",
		Short: "Take over from Cilium ClusterMesh without an outage",
		Long: `Move the traffic between clusters from Cilium's ClusterMesh to Causeway, in steps. Cilium stays
the CNI plugin. A step applies to the clients in each --context, and can be repeated to resume it.
Without a step, the command compares both meshes' backends and lists ClusterMesh's connections.

The exit code is 1 if a step is rejected, or if a node does not respond or apply it in time.`,
		Example: `  clustermesh migrate mesh --context east --context west --install -- --image example.com/cw:v1
  clustermesh migrate mesh --context east --service shop/web
  clustermesh migrate mesh --context east --undo
  clustermesh migrate mesh --context east --context west --all
  clustermesh migrate mesh --context east --context west --finish`,
		Args:              m.checkArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE:              func(cmd *cobra.Command, args []string) error { return m.run(cmd.Context(), args) },
	}
	flags := m.cmd.Flags()
	flags.SortFlags = false
	flags.BoolVar(&m.install, "install", false, "install in standby with the flags after --, and connect")
	flags.StringSliceVar(&m.services, "service", nil, "take over `NAMESPACE/NAME`, or NAMESPACE/* (repeatable)")
	flags.BoolVar(&m.all, "all", false, "take over all new connections, also to pod IPs")
	flags.BoolVar(&m.undo, "undo", false, "give back each --service, or everything")
	flags.BoolVar(&m.finish, "finish", false, "also take over the open connections and the ServiceImports")
	flags.BoolVar(&m.force, "force", false, "proceed although a check fails")
	flags.DurationVar(&m.timeout, "timeout", time.Minute, "`DURATION` to wait for the checks, and for the nodes")
	flags.StringVar(&m.namespace, "namespace", install.DefaultNamespace, "`NAMESPACE` of Causeway")
	e.OutputFlag(m.cmd, &m.format)
	m.cmd.MarkFlagsMutuallyExclusive("install", "service", "all", "finish")
	m.cmd.MarkFlagsMutuallyExclusive("install", "undo", "finish")
	_ = m.cmd.RegisterFlagCompletionFunc("service", e.CompleteServices(""))
	return m.cmd
}

var servicePattern = regexp.MustCompile(`^[a-z0-9-]+/([a-z0-9-]+(\.clusterset)?|\*)$`)

func (m *meshMigration) checkArgs(cmd *cobra.Command, args []string) error {
	switch {
	case len(args) > 0 && (!m.install || cmd.ArgsLenAtDash() != 0):
		return cli.UsageError("unexpected argument %q: only --install takes any, after --", args[0])
	case cmd.Flags().Changed("node"):
		return cli.UsageError("a migration applies to all nodes: remove --node")
	case cmd.Flags().Changed("service") && len(m.services) == 0, slices.ContainsFunc(m.services, isInvalidService):
		return cli.UsageError("--service must be NAMESPACE/NAME or NAMESPACE/*")
	}
	return nil
}

// isInvalidService also rejects a wildcard without a namespace, which looks as if
// it matched in all of them.
func isInvalidService(text string) bool {
	ref, err := cli.ParseService(text, "")
	return err != nil || text == "*" || !servicePattern.MatchString(ref.OrDefault().String())
}

// resolveServices rewrites each --service as NAMESPACE/NAME.
func (m *meshMigration) resolveServices(ctx context.Context) error {
	if m.services == nil {
		return nil
	}
	c, err := m.e.InCluster(m.cmd, m.clusters[0].context, "")
	if err != nil {
		return err
	}
	defer c.Close()

	for i, text := range m.services {
		ref, _ := cli.ParseService(text, "") // checkArgs has accepted it.
		name, err := ref.Resolve(ctx, c)
		if err != nil {
			return err
		}
		m.services[i] = ciliumService(name).String()
	}
	return nil
}

func (m *meshMigration) run(ctx context.Context, installFlags []string) error {
	names, err := m.e.Contexts(m.cmd)
	if err != nil {
		return err
	} else if len(names) == 0 {
		return cli.UsageError("specify each cluster with --context")
	}
	for i, name := range names {
		if !slices.Contains(names[:i], name) {
			m.clusters = append(m.clusters, &meshCluster{m: m, context: name})
		}
	}
	if m.install {
		if err := m.installAndConnect(ctx, installFlags); err != nil {
			return err
		}
	}
	if err := m.each(ctx, (*meshCluster).open); err != nil {
		return err
	}
	if err := m.resolveServices(ctx); err != nil {
		return err
	}
	if m.all || m.undo || m.finish || m.services != nil {
		err = m.step(ctx)
	} else {
		err = m.await(ctx, (*meshCluster).confirm)
	}
	if err != nil {
		return err
	}
	return m.print()
}

// target returns the state that the flags ask for.
func (m *meshMigration) target(now cilium.Handover) cilium.Handover {
	switch {
	case m.services != nil:
		return now.With(!m.undo, m.services...)
	case m.undo:
		return cilium.Handover{}
	}
	return cilium.Handover{All: true, Finished: m.finish || now.Finished}
}

// step checks all clusters before it changes any.
func (m *meshMigration) step(ctx context.Context) error {
	err := m.each(ctx, (*meshCluster).readCilium)
	if err == nil {
		err = m.each(ctx, (*meshCluster).checkConfiguration)
	}
	if err == nil && !m.force {
		err = m.await(ctx, (*meshCluster).checkTraffic)
	}
	if err == nil && !m.force {
		err = m.checkServicesExist()
	}
	if err != nil && !m.force {
		return fmt.Errorf("%w\nNothing was changed. --force proceeds anyway", err)
	}
	// A finished node replies to pings and some UDP through Causeway, so none may
	// be left when clients return to ClusterMesh.
	if m.undo && slices.ContainsFunc(m.clusters, func(c *meshCluster) bool { return c.state.Finished }) {
		err := m.change(ctx, func(h cilium.Handover) cilium.Handover {
			h.Finished = false
			return h
		})
		if err != nil && !m.force {
			return err
		}
	}
	if err := m.change(ctx, m.target); err != nil || !m.finish {
		return err
	}
	return m.adoptImports(ctx)
}

func (m *meshMigration) checkServicesExist() error {
	for _, pattern := range m.services {
		if !slices.ContainsFunc(m.clusters, func(c *meshCluster) bool {
			_, stored := c.state.Services[pattern]
			return stored || slices.ContainsFunc(c.report.Services, func(s api.HandoverService) bool {
				return cilium.Matches(pattern, s.Name)
			})
		}) {
			return fmt.Errorf("no global Service with a cluster IP matches %s", pattern)
		}
	}
	return nil
}

func (m *meshMigration) change(ctx context.Context, to func(cilium.Handover) cilium.Handover) error {
	err := m.each(ctx, func(c *meshCluster, ctx context.Context) error { return c.state.Set(ctx, to(c.state.Handover)) })
	if err == nil {
		err = m.await(ctx, (*meshCluster).confirm)
	}
	if err != nil {
		return fmt.Errorf("%w\nThe step is incomplete: repeat the command to resume it", err)
	}
	return nil
}

func (m *meshMigration) each(ctx context.Context, do func(*meshCluster, context.Context) error) (failed error) {
	for _, c := range m.clusters {
		if err := do(c, ctx); err != nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", c.context, err))
		}
	}
	return failed
}

// await repeats a check until it passes in all clusters, or the time is up.
func (m *meshMigration) await(ctx context.Context, check func(*meshCluster, context.Context) error) error {
	for try, end := 0, time.Now().Add(m.timeout); ; try++ {
		err := m.each(ctx, check)
		if err == nil || time.Now().After(end) {
			return err
		}
		if first, _, _ := strings.Cut(err.Error(), "\n"); try == 1 {
			fmt.Fprintf(m.e.Err, "waiting up to %s: %s\n", m.timeout, render.Printable(first))
		}
		if !wait.Sleep(ctx, time.Second) {
			return ctx.Err()
		}
	}
}
