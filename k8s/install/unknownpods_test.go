package install

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

func TestEncryptionOfAllNeedsCIDRsWithOnlyPods(t *testing.T) {
	type objects = map[string]string
	nodes := func(labels, ip string) string {
		return "[{metadata: {name: n0, labels: {kubernetes.io/os: linux, " + labels + "}}, " +
			"status: {addresses: [{type: InternalIP, address: " + ip + "}, {type: InternalIP, address: 10.8.0.3}]}}]"
	}
	const subnet = "[{status: {networkContainers: [{subnetAddressSpace: 10.8.0.0/16}]}}]"
	aws := objects{"nodes": nodes("", "10.0.0.1"), "daemonsets": kubetest.DaemonSets("aws-node", ""), "pods": kubetest.Pods("10.8.0.9")}
	calico := objects{"nodes": nodes("", "10.0.0.1"), "ippools": "[{spec: {cidr: 10.8.0.0/16}}]", "ipamblocks": "[{}]"}

	for name, tc := range map[string]struct {
		objects   objects
		cidr      string
		exclusive bool
		want      string
	}{
		"EKS":                   {aws, "", false, "are not known"},
		"EKS with a CIDR":       {aws, "10.8.0.0/16", false, "may contain other machines"},
		"EKS with pod subnets":  {aws, "10.8.0.0/16", true, ""},
		"a node in the CIDR":    {aws, "10.0.0.0/8", true, "of node n0"},
		"a pod outside":         {aws, "10.9.0.0/16", true, "of pod default/web"},
		"Calico":                {calico, "10.8.0.0/16", false, ""},
		"beyond Calico's pools": {calico, "10.8.0.0/15", false, "may contain other machines"},
		"AKS overlay": {
			objects{"nodes": nodes(podnetwork.LabelAKSNetwork+": overlay", "10.0.0.1"), "nodenetworkconfigs": subnet},
			"10.8.0.0/16", false, "",
		},
		"AKS pod subnet": {
			objects{"nodes": nodes(podnetwork.LabelAKS+": mc", "10.0.0.1"), "nodenetworkconfigs": subnet},
			"10.8.0.0/16", false, "may contain other machines",
		},
	} {
		t.Run(name, func(t *testing.T) {
			given := options.Release{
				Mode: options.ModeChained, RouteByAddress: true, Encryption: identity.EncryptAll, ExclusivePodCIDRs: tc.exclusive,
				ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("172.20.0.0/16")}}
			if tc.cidr != "" {
				given.PodCIDRs = []netip.Prefix{netip.MustParsePrefix(tc.cidr)}
			}

			o := given.Options
			err := clusterOf(t, tc.objects).detector.PlanUnknownPods(t.Context(), &o, false, &detect.Findings{})
			if (err == nil) != (tc.want == "") || (err != nil && !strings.Contains(err.Error(), tc.want)) {
				t.Fatalf("got %v, want %q", err, tc.want)
			}

			var d detected
			d.adopt(given, o, true)
			if err == nil && (!o.ExclusivePodCIDRs || d.Cluster.ExclusivePodCIDRs == tc.exclusive) {
				t.Errorf("the agents get exclusivePodCIDRs %t, and with Helm %t", o.ExclusivePodCIDRs, d.Cluster.ExclusivePodCIDRs)
			}
		})
	}
}

func TestUpgradeRejectsPlaintextBeforeAnyChange(t *testing.T) {
	c := clusterOf(t, map[string]string{"nodes": kubetest.ThreeNodes("", false), "daemonsets": kubetest.DaemonSets("aws-node", "")})
	has := options.Options{
		ClusterName: "east", Mode: options.ModeChained, RouteByAddress: true, Encryption: identity.EncryptAll,
		ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("172.20.0.0/16")},
	}
	has.SetDefaults()

	o := has
	if _, err := c.Plan(t.Context(), &has, &o, options.Planning{SkipChecks: true}); err == nil || !strings.Contains(err.Error(), "plaintext") {
		t.Errorf("got %v", err)
	}
}
