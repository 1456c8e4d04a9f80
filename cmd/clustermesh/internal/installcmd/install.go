package installcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/installopt"
	"causeway/internal/validate"
	"causeway/internal/version"
	"causeway/k8s/install"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// installFlags are an installation's options on the command line.
type installFlags struct {
	kube                    cli.KubeFlags
	values                  optionFlags
	set                     []string
	merges                  setValues // the part of set that is no flag
	force, dry, wait, check bool
	newCA                   bool
	skipVirtual             bool
	timeout                 time.Duration
	f                       render.Format
	installed               options.Options // the options before an upgrade
}

// installer implements install and upgrade, and reports the steps of any command
// that changes an installation.
type installer struct{ *cli.Console }

func NewInstallCommand(e *cli.Env) *cobra.Command {
	i := &installFlags{}
	cmd := &cobra.Command{
		Use:   "install",
		Short: "Install Causeway in a Kubernetes cluster",
		Long: `Install Causeway in a Kubernetes cluster with server-side apply: an agent on every node, a dedicated
etcd, CRDs and RBAC rules. It waits for the pods, and then starts a test pod. It prints each stage,
and with -o wide each object. Running it again applies only the differences. --gateway serves
Gateway API and Ingress, and adds the classes named causeway, and Gateway API's CRDs if missing.

Settings are detected from the cluster where possible. Before anything changes, preflight checks
cover the Kubernetes version, the nodes' kernels, your permissions, an existing CNI plugin and its
UDP ports, storage for etcd, and conflicts with other field managers.

The first install creates the cluster's CA in the Secret ` + install.AuthorityName + `. To use your own CA,
create that Secret beforehand with the keys ca.crt and ca.key.

Exit codes:
  0    installed, and ready unless --wait=false
  1    rejected, failed, or not ready in time
  2    usage error
  130  interrupted`,
		Example: `  IMAGE=registry.example.com/causeway/clustermesh:v1
  clustermesh install --context east --image $IMAGE
  clustermesh install --context east --image $IMAGE --mode chained
  clustermesh install --context east --image $IMAGE --set etcd.members=1
  clustermesh install --context east --image $IMAGE --dry-run -o yaml >east.yaml`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return installer{&e.Console}.install(cmd, i, false) },
	}
	i.add(e, cmd)
	cmd.Flags().BoolVar(&i.skipVirtual, "skip-virtual-nodes", false, installopt.ByFlag("skip-virtual-nodes").Usage)
	cli.ShortenHelp(cmd, "context", "image", "cluster-name", "mode", "encryption", "gateway", "transit", "etcd-members",
		"set", "namespace", "dry-run", "wait")
	return cmd
}

func NewUpgradeCommand(e *cli.Env) *cobra.Command {
	i := &installFlags{}
	cmd := &cobra.Command{
		Use:   "upgrade",
		Short: "Upgrade or reconfigure Causeway in a Kubernetes cluster",
		Long: `Upgrade or reconfigure Causeway in a Kubernetes cluster. Certificates, data and the installed
options are kept; only the flags that you pass change an option. If you pass no option, the image
keeps its registry and name and gets this release's tag. Otherwise only --image changes it.

Agents are replaced on 10% of the nodes at a time, and etcd members one by one. A node keeps
forwarding traffic while its agent restarts. A new image is first verified in a pod, unless you pass
--check=false or --wait=false. The cluster must run ` + version.Previous + ` or later. For a Helm release, --dry-run
checks only that.

--node-credentials migrates a cluster whose nodes share one certificate, and also selects this
release's image. It keeps the CA, whose key all nodes could read until then. Use --new-authority if
that key is compromised. By itself, that flag also works on a Helm release.`,
		Example: `  clustermesh upgrade --context east
  clustermesh upgrade --context east --image registry.example.com/causeway/clustermesh:v2
  clustermesh upgrade --context east --gateway
  clustermesh upgrade --context east --set agent.resources.limits.memory=1Gi
  clustermesh upgrade --context east --node-credentials
  clustermesh upgrade --context east --new-authority`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return installer{&e.Console}.install(cmd, i, true) },
	}
	i.add(e, cmd)
	cmd.Flags().BoolVar(&i.newCA, "new-authority", false, "replace the cluster's CA; disconnect all peers first")
	cli.ShortenHelp(cmd, "context", "image", "encryption", "gateway", "transit", "etcd-members", "node-credentials",
		"new-authority", "set", "namespace", "dry-run", "wait")
	return cmd
}

func (i *installFlags) add(e *cli.Env, cmd *cobra.Command) {
	i.kube.Add(cmd)
	i.f = render.FormatTable
	e.OutputFlag(cmd, &i.f)
	flags := cmd.Flags()
	i.values = addOptionFlags(flags)
	addOptionCompletions(cmd)
	flags.StringArrayVar(&i.set, "set", nil, "Helm-style `KEY=VALUE` for any option (repeatable)")
	_ = cmd.RegisterFlagCompletionFunc("set", completeValues) // The flag exists.
	flags.BoolVar(&i.force, "force-conflicts", false, "take over fields that another field manager owns")
	flags.BoolVar(&i.dry, "dry-run", false, "validate without changes; with -o yaml, print the objects")
	flags.BoolVar(&i.check, "check", true, installopt.ByFlag("check").Usage)

	i.wait = true
	i.timeout = 10 * time.Minute
	cli.WaitAndTimeoutFlags(cmd, &i.wait, &i.timeout, "all pods are ready")
}

func defaultImage() string { return installopt.DefaultImage + ":" + version.ImageTag() }

// release matches a release version. The image tags of other builds are unknown.
var release = regexp.MustCompile(`^v[0-9]+\.[0-9]+\.[0-9]+(-(alpha|beta|rc)[.0-9]*)?$`)

// upgradedImage returns a version's image in the repository of the installed image.
func upgradedImage(has, version string) string {
	if !release.MatchString(version) {
		return has
	}
	name, _, _ := strings.Cut(has, "@")
	if tag := strings.LastIndexByte(name, ':'); tag > strings.LastIndexByte(name, '/') { // a tag, not a registry's port
		name = name[:tag]
	}
	return name + ":" + version
}

// install installs or upgrades.
func (ins installer) install(cmd *cobra.Command, i *installFlags, upgrade bool) (err error) {
	i.merges, err = parseSet(cmd.Flags(), i.set)
	if err != nil {
		return err
	}

	c, err := i.kube.Open()
	if err != nil {
		return err
	}
	if err := i.checkVersion(cmd.Context(), c); err != nil {
		return err
	}
	o, err := i.options(ins, cmd, c, upgrade)
	if errors.Is(err, install.ErrHelmRelease) && i.newCA {
		return ins.replaceReleaseCA(cmd, i, c)
	} else if errors.Is(err, install.ErrHelmRelease) && upgrade && i.dry && i.f == render.FormatTable {
		return ins.previewRelease(cmd.Context(), c, i)
	} else if err != nil {
		return err
	}
	ins.reportImage(i, o.Image, cmd.Flags().Changed("image"))
	if i.f != render.FormatTable && i.dry {
		manifest, err := c.Manifest(cmd.Context(), *o, ins.reportOmitted)
		if err != nil {
			return err
		}
		if i.f == render.FormatJSON {
			return cli.UsageError("--dry-run only supports -o yaml")
		}
		_, err = ins.Out.Write(manifest)
		return err
	}
	if err := o.Check(); err != nil {
		return err
	}
	if i.check {
		if err := c.CheckCluster(cmd.Context(), *o); err != nil {
			return err
		}
	}
	if upgrade && (i.dry || o.Image != i.installed.Image) {
		if err := ins.reportClosures(cmd.Context(), c, i, *o); err != nil {
			return err
		}
	}
	if i.newCA {
		if err := i.checkNoPeers(cmd.Context()); err != nil {
			return err
		}
	}
	settings := install.Settings{ForceConflicts: i.force, DryRun: i.dry}
	if upgrade && i.check && i.wait && !i.dry {
		if settings.ImageVersion, err = ins.checkImage(cmd.Context(), c, i, *o); err != nil {
			return err
		}
	}
	if !upgrade {
		ins.WarnAboutPolicies(cmd.Context(), i.kube)
	}
	created := false
	say, flush := ins.reportStages(i.f, i.dry)
	defer flush()
	report := func(s progress.Step) {
		created = created || s.Did == progress.Created
		say(s)
	}
	settings.Report = report
	if err := c.Install(cmd.Context(), *o, settings); err != nil || i.dry {
		return err
	}
	if i.newCA {
		if err := i.replaceCA(cmd.Context(), c, *o, report); err != nil {
			return err
		}
	}
	if !i.wait {
		return nil
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), i.timeout)
	defer cancel()
	if err := c.Wait(ctx, *o, report); err != nil {
		return err
	}
	if !upgrade || cmd.Flags().Changed("cni-bin-dir") || cmd.Flags().Changed("cni-conf-dir") {
		if err := install.RunTestPod(ctx, c, *o, report); err != nil {
			return err
		}
	}
	if upgrade && o.NodeCredentials {
		return i.awaitMigration(ctx, report)
	}
	if upgrade || !created {
		return nil
	}
	flush()
	ins.PrintNext(i.f, cli.HintsAfterInstall(i.kube.Context)...)
	return nil
}

// reportImage reports that an upgrade changes the image, or keeps one that
// differs from the CLI's version.
func (ins installer) reportImage(i *installFlags, image string, chosen bool) {
	own := upgradedImage(image, version.ImageTag())
	switch {
	case i.installed.Image == "":
	case i.installed.Image != image && i.f == render.FormatTable:
		ins.Printer().Printf("image: %s → %s\n", render.Printable(i.installed.Image), render.Printable(image))
	case i.installed.Image != image:
		fmt.Fprintf(ins.Err, "image: %s → %s\n", render.Printable(i.installed.Image), render.Printable(image))
	case own != image && !chosen:
		ins.Warnf("the image stays %s, which may not support this CLI's options; to upgrade it too, add --image %s",
			render.Printable(image), render.Printable(own))
	}
}

// options starts from the installed options or the defaults, and applies the
// flags and the settings detected in the cluster.
func (i *installFlags) options(
	ins installer, cmd *cobra.Command, c *install.Cluster, upgrade bool,
) (*options.Options, error) {
	o, err := c.Installed(cmd.Context(), i.kube.Namespace)
	isNew := false
	switch {
	case errors.Is(err, install.ErrHelmRelease) && !i.dry && !i.force:
		return nil, err
	case errors.Is(err, install.ErrNotInstalled) && !upgrade:
		isNew = true
		o = &options.Options{
			ClusterName: i.kube.ClusterName(), Namespace: i.kube.Namespace, Image: defaultImage(),
			Etcd: options.Etcd{Token: install.NewStoreToken()}, NodeCredentials: true,
		}
	case err != nil:
		return nil, err
	case upgrade:
		i.installed = *o
		migrates := *i.values["node-credentials"].(*bool) && !o.NodeCredentials
		if migrates || !reconfigures(cmd.Flags()) {
			o.Image = upgradedImage(o.Image, version.ImageTag())
		}
	}
	has := *o
	if err := i.values.apply(cmd.Flags(), o); err != nil {
		return nil, err
	}
	if err := i.merges.merge(o); err != nil {
		return nil, err
	}
	if o.ClusterName == "" {
		return nil, cli.UsageError("the cluster has no name yet: set --cluster-name, which identifies it to other clusters")
	}
	if isNew && !cmd.Flags().Changed("cluster-name") && validate.Name("", o.ClusterName) != nil {
		return nil, fmt.Errorf("the context %q is not a valid cluster name: "+
			"add --cluster-name with a DNS label that is unique in the mesh, such as east", o.ClusterName)
	}
	if isNew {
		return o, ins.plan(cmd, i, c, nil, o)
	}
	return o, ins.plan(cmd, i, c, &has, o)
}

func NewUninstallCommand(e *cli.Env) *cobra.Command {
	k := cli.KubeFlags{}
	var yes, purge bool
	var nodes options.Options // the flags for cleaning nodes
	f := render.FormatTable
	cmd := &cobra.Command{
		Use:   "uninstall",
		Short: "Remove Causeway from a Kubernetes cluster",
		Long: `Remove Causeway from a Kubernetes cluster, and list the objects that remain. Without --purge, the
etcd volumes, the CA and the options are kept, so that peers recognize a later installation. So are
the MCS-API and Gateway API CRDs, and policy CRDs that have objects. To remove a cluster
permanently, disconnect it from its peers first.

Mirrored EndpointSlices, derived Services and ServiceImports are deleted. In chained mode, nodes
then take up to 35 s to move traffic to local backends. If the command is interrupted, repeat it.

On nodes that have another CNI plugin, Causeway's BPF programs, interfaces and routes are removed.
Restart the pods there that used Causeway's network. On other nodes, running pods keep their network
until the node reboots, and new pods wait for a CNI plugin. Nodes that are down are skipped and
listed. Run the command again to clean them, or to clean up after a Helm release that is gone.`,
		Example: `  clustermesh uninstall --context east
  clustermesh uninstall --context east --yes --purge`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := k.Open()
			if err != nil {
				return err
			}
			report, flush := installer{&e.Console}.reportStages(f, false)
			defer flush()
			o, err := c.Installed(cmd.Context(), k.Namespace)
			if errors.Is(err, install.ErrNotInstalled) && c.HasLeftovers(cmd.Context(), k.Namespace) {
				nodes.Namespace, nodes.Image = k.Namespace, cmp.Or(nodes.Image, defaultImage())
				return cleanLeftovers(cmd.Context(), e, c, nodes, yes, purge, report)
			}
			if err != nil {
				return err
			}
			o.Image = cmp.Or(nodes.Image, o.Image)
			if len(nodes.ImagePullSecrets) > 0 {
				o.ImagePullSecrets = nodes.ImagePullSecrets
			}
			o.CNI.BinDir = cmp.Or(nodes.CNI.BinDir, o.CNI.BinDir)
			o.CNI.ConfDir = cmp.Or(nodes.CNI.ConfDir, o.CNI.ConfDir)
			c.WarnOfPeers(cmd.Context(), o, report)
			if !yes {
				what := "Its pods keep the primary CNI plugin's network but lose access to other clusters."
				if o.Mode == options.ModeCNI {
					what = "New pods will not start until another CNI plugin is installed."
				}
				if purge {
					what += " Its etcd data and CA will be deleted, which disconnects it from all other clusters."
				}
				if err := e.Confirm(fmt.Sprintf("Uninstall Causeway from cluster %s? %s", o.ClusterName, what)); err != nil {
					return err
				}
			}
			return c.Remove(cmd.Context(), o, purge, report)
		},
	}
	k.Add(cmd)
	e.OutputFlag(cmd, &f)
	cmd.Flags().BoolVar(&yes, "yes", false, "skip the confirmation prompt")
	cmd.Flags().BoolVar(&purge, "purge", false, "also delete the etcd volumes, CA, options, CRDs and namespace")
	cmd.Flags().StringVar(&nodes.Image, "image", "", "container `IMAGE` that cleans the nodes if no agent has run (default: the installation's)")
	cmd.Flags().StringSliceVar((*[]string)(&nodes.ImagePullSecrets), "image-pull-secrets", nil, "`SECRETS` for pulling that image (default: the installation's)")
	cmd.Flags().StringVar(&nodes.CNI.BinDir, "cni-bin-dir", "", "the nodes' CNI plugin `DIR` (default: the installation's)")
	cmd.Flags().StringVar(&nodes.CNI.ConfDir, "cni-conf-dir", "", "the nodes' CNI configuration `DIR` (default: the installation's)")
	return cmd
}
