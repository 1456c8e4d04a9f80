package servicecmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/internal/cilium"
	"causeway/k8s/install"
	"causeway/k8s/migrate"
	"causeway/k8s/precheck"
	"causeway/observe/api"
)

func TestMeshMigrationChecks(t *testing.T) {
	const accepted = "<nil>"
	lacking := func(c *meshCluster) { c.report.Services[0].OnlyCilium = []string{"10.2.0.5:80"} }
	extra := func(c *meshCluster) { c.report.Services[0].OnlyCauseway = []string{"10.2.0.5:80"} }
	disabled := func(c *meshCluster) { extra(c); c.cilium.Mesh.Peers = nil }
	aliased := func(c *meshCluster) { c.report.RealIPs = nil }
	running := func(keys ...string) func(*meshCluster) { return func(c *meshCluster) { c.operator.Running = keys } }
	imported := func(derived, exported bool, exporter string) func(*meshCluster) {
		return func(c *meshCluster) {
			c.operator.Imports = []install.CiliumImport{{Derived: derived, Exported: exported, Exporters: []string{exporter}}}
		}
	}
	for i, tc := range []struct {
		step   string
		change func(*meshCluster)
		want   string
	}{
		{"all", lacking, "only ClusterMesh has 10.2.0.5:80"},
		{"shop/*", extra, "only Causeway has"},
		{"shop/other", lacking, accepted},
		{"undo", lacking, accepted},
		{"undo", extra, "only Causeway has"},
		{"undo", disabled, "no peers"},
		{"all", disabled, accepted},
		{"all", aliased, "alias IPs"},
		{"shop/web", aliased, accepted},
		{"all", func(c *meshCluster) { c.status.Peers = nil }, "only in ClusterMesh"},
		{"all", func(c *meshCluster) { c.status.Cluster = "other" }, "Cilium's name"},
		{"all", func(c *meshCluster) {
			c.cilium.Alongside.Findings = []migrate.Finding{{Verdict: precheck.Exposed, Subject: "shop/deny"}}
		}, "exposed: shop/deny"},
		{"all", func(c *meshCluster) {
			c.nodes = 2
			c.cilium.Mesh.Nodes = 3
		}, "2 of 3 nodes"},
		{"undo", func(c *meshCluster) {
			c.nodes = 2
			c.cilium.Mesh.Nodes = 3
		}, accepted},
		{"all", func(c *meshCluster) {
			c.cilium.Mesh.Encrypted = true
			c.status.Encryption.Mode = "off"
		}, "encrypted in Cilium"},
		{"finish", func(c *meshCluster) { c.cilium.Mesh.Proxies = []string{"edge"} }, "edge would lose"},
		{"finish", func(c *meshCluster) { c.report.Incomplete = "no sock_diag" }, "no sock_diag"},
		{"finish", func(c *meshCluster) { c.report.Open = 1 }, accepted},
		{"finish", func(c *meshCluster) { c.report.Pinned = 1 }, "cannot move"},
		{"finish", func(c *meshCluster) { c.state.All = false }, "--all first"},
		{"finish", func(c *meshCluster) { c.m.clusters = nil }, "--context of west"},
		{"all", running(cilium.MCSKey), accepted},
		{"finish", running(cilium.SyncKey), "add --clustermesh-enable-endpoint-sync=false to"},
		{"finish", running(cilium.MCSKey, cilium.SyncKey), "mcs-api=false and --clustermesh-enable-endpoint-sync=false"},
		{"finish", imported(true, true, "east"), accepted},
		{"finish", imported(true, false, "west"), accepted},
		{"finish", imported(true, false, "east"), "has no export in Causeway"},
		{"finish", imported(false, false, "west"), "has no export in Causeway"},
		{"undo", func(c *meshCluster) { c.operator.HasMCS = true }, "does not maintain"},
		{"undo", func(c *meshCluster) {
			c.operator.HasMCS = true
			c.operator.Running = []string{cilium.MCSKey}
		}, accepted},
	} {
		m := &meshMigration{all: tc.step == "all", undo: tc.step == "undo", finish: tc.step == "finish"}
		if strings.Contains(tc.step, "/") {
			m.services = []string{tc.step}
		}
		c := &meshCluster{
			m: m, state: &install.MeshHandover{},
			status: &api.Status{Cluster: "east", Peers: []api.Peer{{Name: "west", State: "connected"}}},
			cilium: &migrate.Report{Alongside: &migrate.Plan{}, Mesh: migrate.Mesh{Cluster: "east", Peers: []string{"west"}}},
			report: api.Handover{RealIPs: []string{"west"}, Services: []api.HandoverService{{Name: "shop/web"}}},
		}
		c.state.All, m.clusters = m.undo || m.finish, []*meshCluster{c, {status: &api.Status{Cluster: "west"}}}
		tc.change(c)
		// A second node has no objection.
		c.report = combineHandovers([]*api.Handover{&c.report, {RealIPs: []string{"west"}, Services: []api.HandoverService{{Name: "shop/web"}}}})
		if got := fmt.Sprint(errors.Join(c.checkConfiguration(t.Context()), c.objections())); !strings.Contains(got, tc.want) {
			t.Errorf("case %d, %s: got %q, want %q", i, tc.step, got, tc.want)
		}
	}
}

func TestMeshMigrationCommands(t *testing.T) {
	mesh := migrate.Mesh{InstallFlags: []string{"--encryption=off", "--pod-cidr=10.0.0.0/8"}, Namespaces: []string{"a", "b"}}
	for want, args := range map[string][]string{
		"install --standby --encryption=off --pod-cidr 10.1.0.0/16":             installArgs(mesh, []string{"--pod-cidr", "10.1.0.0/16"}),
		"connect --to west --introduce=false --export=a,b --import=a,b":         connectArgs(mesh, migrate.Mesh{}, "west"),
		"connect --to west --introduce=false --to-export=none --to-import=none": connectArgs(migrate.Mesh{}, migrate.Mesh{Namespaces: []string{}}, "west"),
	} {
		if got := strings.Join(args, " "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestMeshMigrationShowsOnlyWarningsUnlessACommandFails(t *testing.T) {
	const command = "east: clustermesh install\n"
	for want, failure := range map[string]error{
		command + "warning: the kernel is old\n":                             nil,
		command + "warning: the kernel is old\ncreated  Secret no-warning\n": errors.New("timed out"),
	} {
		var out, stderr strings.Builder
		e := clitest.NewEnv(&out, &stderr, nil)
		run := func(context.Context, []string) error {
			fmt.Fprintln(e.Out, "created  Secret no-warning")
			e.Warnf("the kernel is old")
			return failure
		}

		c := &meshCluster{m: &meshMigration{e: e, cmd: new(cobra.Command), execute: run}, context: "east"}
		err := c.execute(t.Context(), []string{"install"})
		if !errors.Is(err, failure) || stderr.String() != want || out.Len() > 0 {
			t.Errorf("got %v, %q and %q on stdout, want %q", err, &stderr, &out, want)
		}
	}
}
