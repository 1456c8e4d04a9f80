// Package options declares the options of an installation, validates them, and converts them to
// and from Helm values and their stored form. It does no I/O.
//
// An option is a field of [Values], with markers that deploy/optiontable reads.
package options

import (
	"fmt"
	"log/slog"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"

	"causeway/identity"
	"causeway/internal/clusterlabels"
	"causeway/internal/helmvalues"
	"causeway/internal/installopt"
	"causeway/internal/upgrade"
	"causeway/internal/validate"
	"causeway/k8s/install/internal/naming"
	"causeway/lb"
	"causeway/observe/api"
)

// Options configures an installation: the values, and what Helm keeps in its release.
type Options struct {
	Values

	// Namespace holds all namespaced objects.
	Namespace string
	// Release names the Helm release that manages the installation, if one does.
	Release string

	// GrowsStore means that Etcd.Members is 1 only because the cluster was small. The controller
	// then chooses the number.
	GrowsStore bool `json:"-"`
	// RollsBack means that the objects are for the previous version.
	RollsBack bool            `json:"-"`
	Previous  previousInstall `json:"-"`
}

// Networking modes.
const (
	// ModeCNI means that Causeway provides pod IPs and routing.
	ModeCNI = naming.ModeCNI
	// ModeChained means that another CNI plugin provides the pod network, and
	// Causeway's plugin runs after it.
	ModeChained = naming.ModeChained
)

// Defaults of Options.
const (
	DefaultCNIBinDir  = "/opt/cni/bin"
	DefaultCNIConfDir = "/etc/cni/net.d"
)

// SetDefaults applies defaults to unset options.
func (o *Options) SetDefaults() {
	SetDefault(&o.Namespace, naming.DefaultNamespace)
	SetDefault(&o.Image, installopt.DefaultImage)
	SetDefault(&o.Mode, ModeCNI)
	if o.Mode == ModeChained {
		SetDefault(&o.Encryption, identity.EncryptInterCluster) // the primary plugin carries intra-cluster traffic
	}
	SetDefault(&o.Encryption, identity.EncryptAll)
	if o.BigTCP == api.BigTCPOff {
		o.BigTCP = "" // Naming the default must not restart the agents.
	}
	if o.Routing == api.RoutingTunnel {
		o.Routing = ""
	}
	SetDefault(&o.Etcd.Members, installopt.DefaultMembers)
	SetDefault(&o.Etcd.StorageSize, installopt.DefaultStorage)
}

func SetDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// TokenPattern also matches release names, the chart's default for the token.
const TokenPattern = `[A-Za-z0-9][A-Za-z0-9._-]{0,63}`

func Matches(pattern, text string) bool {
	return regexp.MustCompile("^(" + pattern + ")$").MatchString(text)
}

// Check validates the options. Each error names the relevant flag or Helm value.
func (o *Options) Check() error {
	if o.RouteByAddress && o.Mode != ModeChained {
		return fmt.Errorf("%s requires %s",
			helmvalues.Setting("route-by-address", true), helmvalues.Setting("mode", ModeChained))
	}
	if err := validateNodeCIDRs(o); err != nil {
		return err
	}
	if len(o.PodCIDRs) == 0 && !o.RouteByAddress {
		return fmt.Errorf("the cluster's pod CIDRs are not known: %s the value of kube-controller-manager's "+
			"--cluster-cidr, such as 10.244.0.0/16; if it has none, choose an unused CIDR and enable %s",
			helmvalues.PassWith("pod-cidr"), helmvalues.Setting("allocate-node-cidrs", true))
	}
	if len(o.ServiceCIDRs) == 0 {
		return fmt.Errorf("the cluster's service CIDRs are not known: "+
			"%s the value of kube-apiserver's --service-cluster-ip-range, such as 10.96.0.0/12",
			helmvalues.PassWith("service-cidr"))
	}
	if err := o.checkDNS(); err != nil {
		return err
	}
	info := identity.ClusterInfo{
		Name: o.ClusterName, ID: max(o.ClusterID, 1), Version: "any", PodCIDRs: o.PodCIDRs,
		ServiceCIDRs: o.ServiceCIDRs,
	}
	if o.RouteByAddress {
		info = identity.ByAddressCluster(info)
	}
	if err := identity.CheckCluster(info); err != nil {
		return fmt.Errorf("%w: see %s, %s, %s and %s",
			err, helmvalues.Name("cluster-name"), helmvalues.Name("cluster-id"), helmvalues.Name("pod-cidr"),
			helmvalues.Name("service-cidr"))
	}
	if _, err := clusterlabels.NewClusterLabels(o.ClusterLabels); err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("cluster-labels"), err)
	}
	if err := validate.Name("--namespace", o.Namespace); err != nil {
		return err
	}
	if !Matches(installopt.ImagePattern, o.Image) {
		return fmt.Errorf("%s %q is not an image name, such as %s:v1",
			helmvalues.Name("image"), o.Image, installopt.DefaultImage)
	}
	if o.Mode != ModeCNI && o.Mode != ModeChained {
		return fmt.Errorf("%s %q is not one of %s and %s", helmvalues.Name("mode"), o.Mode, ModeCNI, ModeChained)
	}
	if _, err := identity.ParseEncryption(string(o.Encryption)); err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("encryption"), err)
	}
	if err := validateRouting(o); err != nil {
		return err
	}
	if err := o.BigTCP.Check(); err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("big-tcp"), err)
	}
	if o.Mode == ModeChained && o.BigTCP == api.BigTCPOn {
		return fmt.Errorf("%s is not supported with %s, because the primary CNI plugin owns the pods' interfaces: "+
			"configure it there", helmvalues.Setting("big-tcp", "on"), helmvalues.Setting("mode", ModeChained))
	}
	for _, id := range o.Acknowledge {
		if err := upgrade.CheckLimitation(id); err != nil {
			return fmt.Errorf("%s: %w", helmvalues.Name("acknowledge"), err)
		}
	}
	if err := api.CheckAcknowledged(o.Acknowledge); err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("acknowledge"), err)
	}
	if o.LogLevel != "" && new(slog.Level).UnmarshalText([]byte(o.LogLevel)) != nil {
		return fmt.Errorf("%s %q is not one of debug, info, warn and error", helmvalues.Name("log-level"), o.LogLevel)
	}
	if err := identity.CheckAliasPool(o.Aliases); err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("aliases"), err)
	}
	if err := lb.CheckExternalCIDRs(o.ExternalBackendCIDRs); err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("external-backend-cidrs"), err)
	}
	if err := o.checkMasquerade(); err != nil {
		return err
	}
	if err := o.checkLoadBalancer(); err != nil {
		return err
	}
	if err := o.Transit.check(); err != nil {
		return err
	}
	if err := o.GlobalDNS.check(); err != nil {
		return err
	}
	if err := o.UI.check(); err != nil {
		return err
	}
	for _, option := range installopt.All {
		if err := o.checkDeclared(option); err != nil {
			return err
		}
	}
	if err := o.checkFlows(); err != nil {
		return err
	}
	if err := o.WorkloadIdentity.checkSPIFFE(o.ClusterName); err != nil {
		return err
	}
	if err := o.checkIssuers(); err != nil {
		return err
	}
	if err := o.WorkloadIdentity.check(o.Mode); err != nil {
		return err
	}
	if err := o.checkGateway(); err != nil {
		return err
	}
	if err := o.checkListeners(); err != nil {
		return err
	}
	if err := o.checkMTU(); err != nil {
		return err
	}
	if err := o.checkWorkloads(); err != nil {
		return err
	}
	if a := o.APIServer; a != (APIServer{}) {
		if a.Host == "" || a.Port == "" || strings.ContainsAny(a.String(), " \"'/\\") {
			return fmt.Errorf("%s %q: want host:port, as nodes reach it", helmvalues.Name("api-server"), o.APIServer)
		}
	}
	if o.Etcd.Members != 1 && o.Etcd.Members != 3 && o.Etcd.Members != 5 {
		return fmt.Errorf("%s: want 3, which tolerates one failure, 5, or 1 for a cluster of one or two nodes",
			helmvalues.Setting("etcd-members", o.Etcd.Members))
	}
	if q, err := resource.ParseQuantity(o.Etcd.StorageSize); err != nil || q.Sign() <= 0 {
		return fmt.Errorf("%s %q is not a size, such as %s",
			helmvalues.Name("etcd-storage-size"), o.Etcd.StorageSize, installopt.DefaultStorage)
	}
	if o.Etcd.StorageClass != "" {
		name := helmvalues.Name("etcd-storage-class").String()
		if err := validate.Name(name, strings.ReplaceAll(o.Etcd.StorageClass, ".", "-")); err != nil {
			return err
		}
	}
	if n := len(o.Etcd.Nodes); n != 0 &&
		(n != o.Etcd.Members || n != len(slices.Compact(slices.Sorted(slices.Values(o.Etcd.Nodes))))) {
		return fmt.Errorf("%s: the %d etcd members need one node each: list as many as %s",
			helmvalues.Setting("etcd-nodes", strings.Join(o.Etcd.Nodes, ",")), o.Etcd.Members,
			helmvalues.Name("etcd-members"))
	}
	if len(o.Etcd.Nodes) > 0 && o.Etcd.StorageClass != "" {
		return fmt.Errorf("%s and %s are mutually exclusive: the data is either on the nodes' disks or in volumes "+
			"of a class", helmvalues.Name("etcd-nodes"), helmvalues.Name("etcd-storage-class"))
	}
	for _, d := range [][2]string{{"cni-bin-dir", o.CNI.BinDir}, {"cni-conf-dir", o.CNI.ConfDir}} {
		if d[1] != "" && !Matches(installopt.DirPattern, d[1]) {
			return fmt.Errorf("%s %q: want the path of a directory on nodes, such as %s",
				helmvalues.Name(d[0]), d[1], DefaultCNIBinDir)
		}
	}
	if !Matches(TokenPattern, o.Etcd.Token) && o.Release == "" { // The chart's schema has its own rule.
		return fmt.Errorf("the etcd token %q is not up to 64 letters, digits and hyphens", o.Etcd.Token)
	}
	return nil
}

// checkDeclared applies an option's Min, Max and Pattern, unless it is zero. An agent would
// reject the same values, but only by failing to start.
func (o *Options) checkDeclared(option installopt.Option) error {
	switch v := reflect.Indirect(option.In(o)); {
	case !v.IsValid() || v.IsZero():
	case option.Pattern != "":
		if !Matches(option.Pattern, v.String()) {
			return fmt.Errorf("%s: want %s", helmvalues.Name(option.Flag), option.Want) // A URL may hold a password.
		}
	case option.Max != 0:
		if n := v.Convert(reflect.TypeFor[float64]()).Float(); !(n >= option.Min && n <= option.Max) {
			return fmt.Errorf("%s: want %.0f to %.0f", helmvalues.Setting(option.Flag, v), option.Min, option.Max)
		}
	}
	return nil
}

// CheckChange compares the installed options with wanted and rejects changes to
// immutable ones.
func (o *Options) CheckChange(wanted *Options) error {
	before := *o
	after := *wanted
	before.Ports, after.Ports = o.Ports.WithDefaults(), wanted.Ports.WithDefaults()
	if o.Namespace != wanted.Namespace {
		return errFixed("namespace", o.Namespace, wanted.Namespace, "it contains the etcd volumes")
	}
	for _, f := range installopt.All {
		if has, wants := fmt.Sprint(f.In(&before)), fmt.Sprint(f.In(&after)); f.Fixed != "" && has != wants {
			return errFixed(f.Flag, has, wants, f.Fixed)
		}
	}
	if size, err := resource.ParseQuantity(wanted.Etcd.StorageSize); err == nil && IsLarger(o.Etcd.StorageSize, size) {
		return fmt.Errorf("%s: cannot change the installed value %q to %q: volumes cannot shrink",
			helmvalues.Name("etcd-storage-size"), o.Etcd.StorageSize, wanted.Etcd.StorageSize)
	}
	return nil
}

// HasNodeAPI reports whether a feature needs agents to call the controller.
func (o *Options) HasNodeAPI() bool {
	return o.NodeCredentials || o.WorkloadIdentity.Enabled || o.TLSInspection.Enabled
}

func errFixed(flag, has, wants, why string) error {
	purge := helmvalues.Either("uninstall with --purge", "run helm uninstall and clustermesh uninstall --purge")
	return fmt.Errorf("%s: cannot change the installed value %q to %q: %s; %s first, which disconnects all other clusters",
		helmvalues.Name(flag), has, wants, why, purge)
}

// EncryptsPods reports whether agents encrypt a primary CNI plugin's traffic.
func (o *Options) EncryptsPods() bool {
	return o.Mode == ModeChained && o.Encryption == identity.EncryptAll
}

func IsLarger(size string, than resource.Quantity) bool {
	q, err := resource.ParseQuantity(size)
	return err == nil && q.Cmp(than) > 0
}
