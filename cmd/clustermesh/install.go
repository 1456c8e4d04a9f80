package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"time"

	"causeway/identity"
	"causeway/k8s"
	"causeway/k8s/install"

	"github.com/spf13/cobra"
)

// kubeFlags name a Kubernetes cluster.
type kubeFlags struct {
	kubeconfig, context, namespace string
}

func (k *kubeFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&k.kubeconfig, "kubeconfig", "", "a kubeconfig `FILE` (default: those of $KUBECONFIG, else ~/.kube/config)")
	cmd.Flags().StringVar(&k.context, "context", "", "the kubeconfig's context `NAME` of the cluster (default: the current one)")
	cmd.Flags().StringVar(&k.namespace, "namespace", install.DefaultNamespace, "the `NAMESPACE` that Causeway is in")
}

func (k *kubeFlags) open() (*install.Cluster, error) {
	rest, err := k8s.RESTConfig(k.kubeconfig, k.context, false)
	if err != nil {
		return nil, usageError("%v", err)
	}
	return install.Open(rest)
}

// installFlags are an installation's options on the command line.
type installFlags struct {
	kube                    kubeFlags
	o                       install.Options
	id                      uint8
	metrics                 uint16
	encryption              string
	masquerade              bool
	unmasqueraded, aliases  []string
	podCIDRs, serviceCIDRs  []string
	force, dry, wait, check bool
	newAuthority            bool
	timeout                 time.Duration
	f                       format
	had                     string // the image before an upgrade
}

func newInstallCommand(e *env) *cobra.Command {
	i := &installFlags{}
	cmd := &cobra.Command{
		Use:   "install",
		Short: "Put Causeway into a Kubernetes cluster",
		Long: `Put Causeway into a Kubernetes cluster, by server-side apply: an agent on every node, the cluster's own etcd, and the least
rights that work. It tells what becomes of each object, and waits until all pods are ready. Doing it again changes what is different, which is nothing mostly.

What it needs to know of the cluster it asks the cluster for, where that says it, and before anything is changed it looks whether it can work: the API server's
version, our rights, whether pods have a network already, where the etcd's data can be, fields of our objects that somebody else has set.

The first install makes the cluster's certificate authority, in the Secret ` + install.AuthorityName + `, unless there is one of that name, with ca.crt and ca.key.

Exit codes:
  0    installed, and ready unless --wait=false
  1    refused, failed, or not ready in time
  2    wrong usage
  130  interrupted`,
		Example: `  clustermesh install --context east
  clustermesh install --context east --cluster-name east --cluster-id 1 --image registry.example.com/causeway/clustermesh:v1
  clustermesh install --context east --etcd-members 1
  clustermesh install --context east --dry-run                        what would become of each object
  clustermesh install --context east --dry-run -o yaml >causeway.yaml`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return e.install(cmd, i, false) },
	}
	i.add(e, cmd)
	return cmd
}

func newUpgradeCommand(e *env) *cobra.Command {
	i := &installFlags{}
	cmd := &cobra.Command{
		Use:   "upgrade",
		Short: "Bring an installation in a Kubernetes cluster to this version",
		Long: `Bring an installation in a Kubernetes cluster to this version, with the options that it was installed with, except for those that are given. Certificates and
data stay. The image is the one that is installed, with the tag of this release, unless --image says another. Agents are replaced one after the other; what they have
put into their nodes' kernels goes on forwarding meanwhile.`,
		Example: `  clustermesh upgrade --context east
  clustermesh upgrade --context east --image registry.example.com/causeway/clustermesh:v2
  clustermesh upgrade --context east --new-authority                  if the authority's key was stolen`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return e.install(cmd, i, true) },
	}
	i.add(e, cmd)
	cmd.Flags().BoolVar(&i.newAuthority, "new-authority", false, "make the cluster's certificate authority anew, once no other cluster is connected")
	return cmd
}

func (i *installFlags) add(e *env, cmd *cobra.Command) {
	i.kube.add(cmd)
	i.f = formatTable
	e.outputFlag(cmd, &i.f)
	flags := cmd.Flags()
	flags.StringVar(&i.o.ClusterName, "cluster-name", "", "the cluster's `NAME` in the mesh (default: that of --context)")
	flags.Uint8Var(&i.id, "cluster-id", 0, "the cluster's `ID` in the mesh, 1 to 255 (default: one that is free)")
	flags.StringVar(&i.o.Image, "image", "", "the `IMAGE` of agents and store (default: "+defaultImage()+"; for an upgrade the one that is installed, with a release's tag)")
	flags.StringVar(&i.o.Mode, "mode", install.ModeCNI, "cni: pods have their network from Causeway; chained: from another CNI plugin, after which Causeway's is called")
	flags.StringSliceVar(&i.podCIDRs, "pod-cidr", nil, "the cluster's pod `RANGES`, if the cluster does not say them")
	flags.StringSliceVar(&i.serviceCIDRs, "service-cidr", nil, "the cluster's service `RANGES`, if the cluster does not say them")
	flags.StringVar(&i.o.APIServer, "api-server", "", "`host:port` at which nodes reach the API server (default: the kubeconfig's, with --mode cni)")
	flags.StringSliceVar(&i.aliases, "aliases", nil, "unused `ranges` from which a peer's ranges get local names where they overlap (default: most of 100.64.0.0/10, and fdca:5e00::/24)")
	flags.BoolVar(&i.masquerade, "masquerade", true, "what pods send to outside of the mesh leaves with their node's address")
	flags.StringSliceVar(&i.unmasqueraded, "masquerade-exclude", nil, "`ranges` that have routes to pods, which are seen there by their own addresses")
	flags.StringVar(&i.encryption, "encryption", "", "what WireGuard encrypts between nodes: all, inter-cluster or off (default: all, with --mode chained inter-cluster)")
	flags.StringVar(&i.o.CNIBinDir, "cni-bin-dir", "", "the container runtime's `DIRECTORY` for CNI plugins (default: what the nodes' distribution has, else "+install.DefaultCNIBinDir+")")
	flags.StringVar(&i.o.CNIConfDir, "cni-conf-dir", "", "its `DIRECTORY` for network configurations (default: what the nodes' distribution has, else "+install.DefaultCNIConfDir+")")
	flags.StringVar(&i.o.LogLevel, "log-level", "info", "what agents log: debug, info, warn or error")
	flags.Uint16Var(&i.metrics, "metrics-port", install.DefaultMetricsPort, "the `PORT` at which agents answer Prometheus at their nodes' addresses; 0: none")
	flags.IntVar(&i.o.Members, "etcd-members", install.DefaultMembers, "members of the cluster's etcd, each on another node: 1, 3 or 5")
	flags.StringSliceVar(&i.o.StoreNodes, "etcd-nodes", nil, "the `NODES` whose disks have its members' data, one for each (default: with --mode cni some are chosen; otherwise each member has a volume)")
	flags.StringVar(&i.o.StorageClass, "etcd-storage-class", "", "the StorageClass `NAME` of its volumes (default: with --mode chained the cluster's default)")
	flags.StringVar(&i.o.StorageSize, "etcd-storage-size", install.DefaultStorage, "the `SIZE` of each volume")
	flags.BoolVar(&i.force, "force-conflicts", false, "take over fields of our objects that somebody else has set")
	flags.BoolVar(&i.dry, "dry-run", false, "have the API server check all, and change nothing; with -o yaml print the objects")
	flags.BoolVar(&i.check, "check", true, "look before whether it can work in the cluster")
	flags.BoolVar(&i.wait, "wait", true, "wait until all pods are ready")
	flags.DurationVar(&i.timeout, "timeout", 10*time.Minute, "give up waiting after this")
}

// defaultImage is the image of this build, or, if that has no version, what deploy/image calls its own.
func defaultImage() string {
	version := buildVersion()
	if version == unversioned {
		version = "dev"
	}
	return install.DefaultImage + ":" + strings.ReplaceAll(version, "+", "-")
}

// release is the shape of a release's version. Of what others build, nobody
// knows how its image is tagged.
var release = regexp.MustCompile(`^v[0-9]+\.[0-9]+\.[0-9]+(-(alpha|beta|rc)[.0-9]*)?$`)

// upgradedImage is the image of a version, from where the one that is installed
// came from.
func upgradedImage(has, version string) string {
	if !release.MatchString(version) {
		return has
	}
	name, _, _ := strings.Cut(has, "@")
	if tag := strings.LastIndexByte(name, ':'); tag > strings.LastIndexByte(name, '/') { // and not a registry's port
		name = name[:tag]
	}
	return name + ":" + version
}

// install installs or upgrades.
func (e *env) install(cmd *cobra.Command, i *installFlags, upgrade bool) error {
	c, err := i.kube.open()
	if err != nil {
		return err
	}
	o, err := i.options(cmd, c, upgrade)
	if err != nil {
		return err
	}
	if i.f != formatTable && i.dry {
		manifest, err := install.Manifest(*o)
		if err != nil {
			return err
		}
		if i.f == formatJSON {
			return usageError("--dry-run prints YAML: -o yaml")
		}
		_, err = e.out.Write(manifest)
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
	if i.newAuthority {
		if err := i.checkAlone(cmd.Context()); err != nil {
			return err
		}
	}
	e.warnOfPolicies(cmd.Context(), i.kube)
	created, say := false, e.reportSteps(i.f, i.dry)
	report := func(s install.Step) {
		created = created || s.Did == install.Created
		say(s)
	}
	if i.had != "" && i.had != o.Image && i.f == formatTable {
		e.printer().printf("image: %s → %s\n", printable(i.had), printable(o.Image))
	}
	if err := c.Install(cmd.Context(), *o, install.Settings{ForceConflicts: i.force, DryRun: i.dry, Report: report}); err != nil || i.dry {
		return err
	}
	if i.newAuthority {
		if err := i.replaceAuthority(cmd.Context(), c, *o, report); err != nil {
			return err
		}
	}
	if !i.wait {
		return nil
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), i.timeout)
	defer cancel()
	if err := c.Wait(ctx, *o, report); err != nil || upgrade || !created {
		return err
	}
	e.next(i.f, nextOfInstall(i.kube.context)...)
	return nil
}

// warnOfPolicies tells of NetworkPolicies in a cluster, as far as the user may see them.
func (e *env) warnOfPolicies(ctx context.Context, k kubeFlags) {
	if c, err := k.open(); err == nil {
		if warning := c.PolicyWarning(ctx); warning != "" {
			fmt.Fprintf(e.err, "warning: in %s %s\n", printable(cmp.Or(k.context, "this cluster")), printable(warning))
		}
	}
}

// options are those of the installation that there is, or new ones, with what the flags say and what the cluster does.
func (i *installFlags) options(cmd *cobra.Command, c *install.Cluster, upgrade bool) (*install.Options, error) {
	o, err := c.Installed(cmd.Context(), i.kube.namespace)
	isNew := false
	switch {
	case errors.Is(err, install.ErrNotInstalled) && !upgrade:
		isNew = true
		o = &install.Options{ClusterName: i.kube.context, Namespace: i.kube.namespace, Image: defaultImage(), StoreToken: install.NewStoreToken()}
	case err != nil:
		return nil, err
	case upgrade:
		i.had = o.Image
		o.Image = upgradedImage(o.Image, buildVersion())
	}
	has := *o
	given := cmd.Flags().Changed
	for _, f := range []struct {
		name string
		set  func()
	}{
		{"cluster-name", func() { o.ClusterName = i.o.ClusterName }},
		{"cluster-id", func() { o.ClusterID = identity.ClusterID(i.id) }},
		{"image", func() { o.Image = i.o.Image }},
		{"mode", func() { o.Mode = i.o.Mode }},
		{"api-server", func() { o.APIServer = i.o.APIServer }},
		{"encryption", func() { o.Encryption = identity.Encryption(i.encryption) }},
		{"masquerade", func() { o.Masquerade.Enabled = &i.masquerade }},
		{"cni-bin-dir", func() { o.CNIBinDir = i.o.CNIBinDir }},
		{"cni-conf-dir", func() { o.CNIConfDir = i.o.CNIConfDir }},
		{"log-level", func() { o.LogLevel = i.o.LogLevel }},
		{"metrics-port", func() { o.MetricsPort = &i.metrics }},
		{"etcd-nodes", func() { o.StoreNodes = i.o.StoreNodes }},
		{"etcd-members", func() { o.Members = i.o.Members }},
		{"etcd-storage-class", func() { o.StorageClass = i.o.StorageClass }},
		{"etcd-storage-size", func() { o.StorageSize = i.o.StorageSize }},
	} {
		if given(f.name) {
			f.set()
		}
	}
	for _, f := range []struct {
		name  string
		texts []string
		to    *[]netip.Prefix
	}{
		{"pod-cidr", i.podCIDRs, &o.PodCIDRs}, {"service-cidr", i.serviceCIDRs, &o.ServiceCIDRs},
		{"masquerade-exclude", i.unmasqueraded, &o.Masquerade.Exclude}, {"aliases", i.aliases, &o.Aliases},
	} {
		if !given(f.name) {
			continue
		}
		*f.to = nil
		for _, text := range f.texts {
			p, err := netip.ParsePrefix(text)
			if err != nil {
				return nil, usageError("--%s %q: want a range like 10.244.0.0/16", f.name, text)
			}
			*f.to = append(*f.to, p)
		}
	}
	if !isNew { // before anything that follows from the change is refused
		if err := has.CheckChange(o); err != nil {
			return nil, err
		}
	}
	if o.ClusterName == "" {
		return nil, usageError("the cluster has no name yet: give --cluster-name, by which other clusters will know it")
	}
	o.SetDefaults()
	if err := c.Detect(cmd.Context(), o); err != nil || !isNew {
		return o, err
	}
	return o, c.PlaceStore(cmd.Context(), o)
}

// conditional is what a dry run says of an object.
var conditional = map[string]string{install.Created: "would create", install.Configured: "would change"}

// reportSteps prints what becomes of each object, or with dry would become.
func (e *env) reportSteps(f format, dry bool) func(install.Step) {
	p := e.printer()
	width := len(install.Configured)
	if dry {
		width = len(conditional[install.Created])
	}
	return func(s install.Step) {
		if f != formatTable {
			_ = encode(e.out, f, s, true)
			return
		}
		colour := map[string]string{install.Unchanged: faint, install.Waiting: faint, install.Ready: green, install.Deleted: yellow}[s.Did]
		text := ""
		if s.Text != "" {
			text = "  " + printable(s.Text)
		}
		did := s.Did
		if dry {
			did = cmp.Or(conditional[did], did)
		}
		p.printf("%s  %s%s\n", p.paint(colour, pad(did, width)), printable(s.Object), text)
	}
}

func newUninstallCommand(e *env) *cobra.Command {
	k := kubeFlags{}
	var yes, purge bool
	f := formatTable
	cmd := &cobra.Command{
		Use:   "uninstall",
		Short: "Take Causeway out of a Kubernetes cluster",
		Long: `Take Causeway out of a Kubernetes cluster: its objects are deleted in the reverse of the order in which they were made, and what is left is told. The etcd's volumes, the
authority and the options stay, so that a later install is the same cluster for its peers, unless --purge is given. Disconnect from them first if it is for good.

Nodes are given back to another CNI plugin, where there is one, and what agents have put into their kernels goes. Pods that had their network from Causeway have to be started anew
there. On a node without another plugin they keep it until the node is restarted, and new pods wait for a network.`,
		Example: `  clustermesh uninstall --context east
  clustermesh uninstall --context east --yes --purge`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := k.open()
			if err != nil {
				return err
			}
			o, err := c.Installed(cmd.Context(), k.namespace)
			if err != nil {
				return err
			}
			if !yes {
				what := "Its pods keep the network of the other CNI plugin, and reach no other cluster."
				if o.Mode == install.ModeCNI {
					what = "New pods will wait for another network."
				}
				if purge {
					what += " Its store's data and its authority are deleted, and with them its connections with other clusters."
				}
				if err := e.confirm(fmt.Sprintf("Take Causeway out of the cluster %s? %s", o.ClusterName, what)); err != nil {
					return err
				}
			}
			return c.Uninstall(cmd.Context(), k.namespace, purge, e.reportSteps(f, false))
		},
	}
	k.add(cmd)
	e.outputFlag(cmd, &f)
	cmd.Flags().BoolVar(&yes, "yes", false, "don't ask")
	cmd.Flags().BoolVar(&purge, "purge", false, "delete the etcd's volumes, the authority, the options and the namespace too")
	return cmd
}

// confirm asks a person, and refuses where there is none.
func (e *env) confirm(question string) error {
	if !e.terminalIn {
		return usageError("nobody is there to be asked: pass --yes")
	}
	fmt.Fprintf(e.err, "%s [y/N] ", printable(question))
	var answer string
	_, _ = fmt.Fscanln(e.in, &answer)
	if a := strings.ToLower(answer); a != "y" && a != "yes" {
		return &exitError{exitFailed, errors.New("not confirmed; nothing was changed")}
	}
	return nil
}
