package installcmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/version"
	"causeway/k8s/install"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/k8s/rollback"
	"causeway/observe/api"
)

type rollbackFlags struct {
	kube                              cli.KubeFlags
	image                             string
	dry, force, forceConflicts, check bool
	timeout                           time.Duration
	f                                 render.Format
}

// rollbackPlan is the result of the checks, and the first object of -o json.
type rollbackPlan struct {
	Version string `json:"version"`
	Image   string `json:"image,omitempty"`
	// Revision is that of a Helm release.
	Revision  int             `json:"helmRevision,omitempty"`
	Losses    rollback.Losses `json:"losses"`
	Unchecked string          `json:"unchecked"`
}

func NewRollbackCommand(e *cli.Env) *cobra.Command {
	r := &rollbackFlags{f: render.FormatTable}
	cmd := &cobra.Command{
		Use:   "rollback",
		Short: "Return a Kubernetes cluster to version " + version.Previous,
		Long: `Return a Kubernetes cluster to version ` + version.Previous + `, with its data, peers and options. Traffic
continues, as in an upgrade.

The command first checks the options, objects and peers' Services. If they need a feature that
` + version.Previous + ` lacks, it lists each with its effect and a fix, and changes nothing.

It uses the image from before the upgrade, and verifies it in a pod. For a Helm release, it runs
helm rollback to the last revision from before the upgrade. An interrupted rollback can be repeated.

Exit codes:
  0    rolled back, or with --dry-run, the checks have passed
  1    something in use would be lost, or the rollback failed
  2    usage error
  130  interrupted`,
		Example: `  clustermesh rollback --context east --dry-run
  clustermesh rollback --context east
  clustermesh rollback --context east --image registry.example.com/causeway/clustermesh:v` + version.Previous,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return installer{&e.Console}.rollBack(cmd.Context(), r) },
	}
	r.kube.Add(cmd)
	e.OutputFlag(cmd, &r.f)
	flags := cmd.Flags()
	flags.StringVar(&r.image, "image", "", "container `IMAGE` of "+version.Previous+" (default: the one before the upgrade)")
	flags.BoolVar(&r.dry, "dry-run", false, "only list what would be lost")
	flags.BoolVar(&r.force, "force", false, "accept the losses that are not fatal")
	flags.BoolVar(&r.forceConflicts, "force-conflicts", false, "take over fields that another field manager owns")
	flags.BoolVar(&r.check, "check", true, "verify the image, and run an upgrade's preflight checks")
	flags.DurationVar(&r.timeout, "timeout", 10*time.Minute, "maximum time to wait for pods")
	return cmd
}

func (ins installer) rollBack(ctx context.Context, r *rollbackFlags) error {
	if r.timeout <= 0 {
		return cli.UsageError("--timeout %v: must be positive", r.timeout)
	}
	c, err := r.kube.Open()
	if err != nil {
		return err
	}
	// The agents are not asked, because a rollback to a wrong image is repaired by another.
	if r.check {
		if err := c.CheckVersion(ctx, r.kube.Namespace); err != nil {
			return err
		}
	}
	o, lost, err := c.CheckRollback(ctx, r.kube.Namespace)
	if err != nil {
		return err
	}
	if o.Release != "" && r.image != "" {
		return cli.UsageError("--image does not apply to the Helm release %s, which returns to its former values", o.Release)
	}
	plan := rollbackPlan{
		Version: version.Previous, Image: r.image, Losses: append(rollback.Losses{}, lost...), Unchecked: rollback.Unchecked,
	}
	if r.dry || !r.check {
		plan.Unchecked = "whether the image is " + version.Previous + ", " + plan.Unchecked
	}

	services, peers, err := r.askAgent(ctx)
	if err != nil { // This is no loss, because a failed upgrade leaves agents down.
		plan.Unchecked = fmt.Sprintf("peers' Services (%v), peers' aliases, %s", err, plan.Unchecked)
	}
	plan.Losses.CheckServices(o.ClusterName, services)
	plan.Losses.CheckPeers(peers)

	noTarget := r.findTarget(ctx, c, o, &plan)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err := ins.printRollbackPlan(r.f, plan); err != nil {
		return err
	}
	switch {
	case plan.Losses.Fatal():
		return errors.New("nothing was changed: apply the fixes above; --force does not accept a fatal loss")
	case len(plan.Losses) > 0 && !r.force:
		return errors.New("nothing was changed: apply the fixes above, or accept the losses with --force")
	case noTarget != nil && r.dry: // A tool such as Argo CD may do the rest.
		ins.Warnf("%s", cli.CleanError(noTarget.Error()))
		return nil
	case noTarget != nil:
		return noTarget
	}
	o.Image = plan.Image
	imageVersion, err := r.preflight(ctx, c, *o)
	if err != nil || r.dry {
		return err
	}
	report, flush := ins.reportStages(r.f, false)
	defer flush()
	if err := r.apply(ctx, c, *o, plan.Revision, imageVersion, report); err != nil {
		return fmt.Errorf("the rollback has not finished: %w; repeat this command to finish it", err)
	}
	if o.Release == "" {
		fmt.Fprintf(ins.Err, "note: change this cluster's options only with the CLI of %s\n", version.Previous)
	}
	return nil
}

// askAgent gets the Services and the peers from any of the cluster's agents.
func (r *rollbackFlags) askAgent(ctx context.Context) ([]api.Service, []api.Peer, error) {
	c, err := r.kube.Agent()
	if err != nil {
		return nil, nil, err
	}
	defer c.Close()

	services, err := c.Services(ctx)
	if err != nil {
		return nil, nil, err
	}
	peers, err := c.Peers(ctx)
	return services, peers, err
}

// findTarget sets the plan's image, and a Helm release's revision.
func (r *rollbackFlags) findTarget(ctx context.Context, c *install.Cluster, o *options.Options, p *rollbackPlan) (err error) {
	if o.Release != "" {
		return helmRelease{r.kube, o.Release}.plan(ctx, p)
	}
	if p.Image == "" {
		p.Image, err = c.RollbackImage(ctx, o.Namespace)
	}
	if p.Image == "" && err == nil {
		return errors.New("the agents' history has no image of " + version.Previous + ": pass one with --image")
	}
	return err
}

// preflight returns the version to record for the image.
func (r *rollbackFlags) preflight(ctx context.Context, c *install.Cluster, o options.Options) (string, error) {
	if !r.check && r.image != "" {
		return install.UnknownVersion, nil // A later rollback must not return to a mistyped image.
	}
	if !r.check {
		return version.Previous, nil // The agents' history says so.
	}

	if err := c.CheckRollbackCluster(ctx, o); err != nil || r.dry {
		return "", err
	}
	return c.CheckRollbackImage(ctx, o)
}

func (r *rollbackFlags) apply(
	ctx context.Context, c *install.Cluster, o options.Options, revision int, imageVersion string, report func(progress.Step),
) (err error) {
	if o.Release != "" {
		err = helmRelease{r.kube, o.Release}.rollBack(ctx, revision, r.timeout, report)
	} else {
		settings := install.Settings{ImageVersion: imageVersion, ForceConflicts: r.forceConflicts}
		settings.Report = func(s progress.Step) {
			if s.Did != progress.Unchanged {
				report(s)
			}
		}
		err = c.Install(ctx, o, settings)
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	if err := c.FinishRollback(ctx, o, report); err != nil {
		return err
	}
	report(progress.Step{Object: "cluster " + o.ClusterName, Did: progress.Ready, Text: "runs " + o.Image})
	return nil
}

func (ins installer) printRollbackPlan(f render.Format, plan rollbackPlan) error {
	if f != render.FormatTable {
		return render.Encode(ins.Out, f, plan, true)
	}
	p := ins.Printer()
	if len(plan.Losses) == 0 {
		p.Printf("found nothing in use that %s lacks\n", plan.Version)
	}
	for _, l := range plan.Losses {
		severity := p.Paint(render.Yellow, "loss ")
		if l.Fatal {
			severity = p.Paint(render.Red, "fatal")
		}
		p.Printf("%s  %s: %s\n       effect: %s\n       fix: %s\n", severity, l.Feature, render.Printable(l.UsedBy()), l.Effect, l.Fix)
	}
	p.Printf("not checked: %s\n", render.Printable(plan.Unchecked))
	if plan.Image != "" {
		p.Printf("image: %s\n", render.Printable(plan.Image))
	}
	if plan.Revision != 0 {
		p.Printf("Helm revision: %d\n", plan.Revision)
	}
	return nil
}
