package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed/internal/kubeadm"
	"causeway/testbed/internal/kubeadm/kubeadmtest"
)

const (
	sharingImage = "images.test/sharing:1"
	// The provider has a name server and two databases. Only those are in allowedCIDR.
	providerDNS, firstDB, secondDB = "172.18.0.53", "172.18.0.201", "172.18.0.202"
	allowedCIDR                    = "172.18.0.200/30"
	databaseTTL                    = 5 * time.Second
)

// sharingBed has two kubeadm clusters, a client in west, and a cloud provider next to them.
type sharingBed struct {
	*kube
	nodes *kubeadm.Bed
	// dir has the provider's files. The user nobody can write to it.
	dir string
}

// Services are shared without an object per Service, or an edit after a failover.
func TestKubernetesSharingWithoutUpkeep(t *testing.T) {
	testenv.Release(t, testenv.Nodes)
	testenv.RealNodes(t)
	testenv.Tools(t, "apt-get", "setpriv", "ldd")
	helm := testenv.Helm(t, 3)
	postgres := testenv.PostgreSQL(t)
	parallel(t)
	reserveKubernetes(t, 2, 1)

	binary := kubeadmtest.Binary(t)
	nodes := kubeadmtest.Start(t, kubeadm.Options{Clusters: []kubeadm.Cluster{{Name: "east", Nodes: 1}, {Name: "west", Nodes: 1}}})
	s := sharingBed{&kube{T: t, workstation: nodes.Workstation}, nodes, downloadPackages(t, "unbound")}
	s.startProvider(postgres)
	s.install(binary, postgres)

	for name, test := range map[string]func(sharingBed){
		"external host":      func(s sharingBed) { s.checkFailover(postgres) },
		"exported namespace": func(s sharingBed) { s.checkChart(helm) },
	} {
		t.Run(name, func(t *testing.T) { test(sharingBed{&kube{T: t, workstation: nodes.Workstation}, nodes, s.dir}) })
	}

	s.run(nodes.Workstation, "clustermesh disconnect west --context east; clustermesh uninstall --context east --yes")
	left := s.kubectl("--context", "east", "get", "endpointslices,serviceexports", "-A", "-o", "name")
	if strings.Contains(left, "external-host") || strings.Contains(left, "x-k8s.io/generated") || !strings.Contains(left, "/mine") {
		t.Errorf("after uninstalling, east has\n%s", left)
	}
}

func (s sharingBed) run(at func(context.Context, ...string) *exec.Cmd, script string) string {
	s.Helper()
	out, err := kubeadm.Output(at(s.Context(), "sh", "-ec", "cd "+s.dir+"\n"+script))
	if err != nil {
		s.Fatal(err)
	}

	return out
}

// asPostgres runs one of PostgreSQL's programs. A killed server would leave its shared
// memory in the machine's IPC namespace.
func asPostgres(dir string) string {
	return "unshare --ipc setpriv --reuid=65534 --regid=65534 --clear-groups " + dir
}

// startProvider starts a primary, its replica and Unbound, which becomes east's name server.
func (s sharingBed) startProvider(postgres string) {
	s.run(s.nodes.Outside, fmt.Sprintf(`chown 65534 .; chmod 755 .
		for ip in %[2]s %[3]s %[4]s; do ip address add $ip/16 dev br0; done
		for deb in *.deb; do dpkg-deb -x $deb unbound; done
		%[1]s/initdb --no-sync -A trust -U test first
		printf 'host all all all trust\nhost replication all all trust\n' >>first/pg_hba.conf
		printf 'unix_socket_directories = '"''"'\ndynamic_shared_memory_type = mmap\nshared_buffers = 16MB\n' >>first/postgresql.conf
		%[1]s/pg_ctl start -D first -l first.log -o '-h %[2]s -c cluster_name=first'
		psql -h %[2]s -U test postgres -c 'create table writes (server text)'
		%[1]s/pg_basebackup -h %[2]s -U test -D second -R -c fast --no-sync
		%[1]s/pg_ctl start -D second -l second.log -o '-h %[3]s -c cluster_name=second'
		cat >unbound.conf <<END
server:
  interface: %[4]s
  access-control: 172.18.0.0/16 allow
  username: ""
  chroot: ""
  directory: "$PWD"
  pidfile: "$PWD/unbound.pid"
  module-config: iterator
  local-zone: "." refuse
  local-zone: "test." refuse
  local-zone: "cloud.example." transparent
auth-zone:
  name: cloud.example
  zonefile: zone
  for-downstream: no
END`, asPostgres(postgres), firstDB, secondDB, providerDNS))

	s.run(s.nodes.Outside, zoneWith(firstDB)+`
		LD_LIBRARY_PATH=$(echo $PWD/unbound/usr/lib/*-gnu) unbound/usr/sbin/unbound -c $PWD/unbound.conf >unbound.log 2>&1`)

	// The node's own server stays, for the registry's name. Unbound refuses that.
	file := s.nodes.Nodes("east")[0].Path("/etc/resolv.conf")
	old, err := os.ReadFile(file)
	if err == nil {
		err = os.WriteFile(file, fmt.Appendf(nil, "nameserver %s\n%s", providerDNS, old), 0o644)
	}
	if err != nil {
		s.Fatal(err)
	}
}

// zoneWith returns a script that points the database's name at an IP, through a CNAME.
func zoneWith(ip string) string {
	return fmt.Sprintf(`cat >zone <<END
\$TTL %.0f
cloud.example. SOA ns.cloud.example. root.cloud.example. 1 60 60 60 5
cloud.example. NS ns.cloud.example.
db.cloud.example. CNAME instance.cloud.example.
instance.cloud.example. A %s
END
[ ! -e unbound.pid ] || kill -HUP $(cat unbound.pid)`, databaseTTL.Seconds(), ip)
}

func (s sharingBed) install(binary, postgres string) {
	files := map[string]string{
		"usr/local/bin/clustermesh": kubeadmtest.WorkloadBinary(s.T),
		"usr/local/bin/psql":        filepath.Join(postgres, "psql"),
	}
	linked := s.run(s.nodes.Outside, "ldd "+files["usr/local/bin/psql"])
	for _, library := range regexp.MustCompile(`/lib\S+`).FindAllString(linked, -1) {
		files["usr"+library] = library
	}

	err := s.nodes.LoadImage(s.Context(), kubeadm.Image{
		Name: sharingImage, Files: files, Entrypoint: []string{"clustermesh", "testbed", "serve", "--name", "chart"},
	})
	if err != nil {
		s.Fatal(err)
	}
	image, err := s.nodes.Push(s.Context(), binary)
	if err != nil {
		s.Fatal(err)
	}

	s.run(s.nodes.Workstation, fmt.Sprintf(`install="clustermesh install --etcd-members 1 --image %s"
		$install --context east --external-backend-cidrs %s & east=$!
		$install --context west --clusterset-dns
		wait $east
		clustermesh connect --context east --to west
		for cluster in east west; do kubectl --context $cluster create namespace shop; done
		kubectl --context west run client --image %s
		kubectl --context west wait --for condition=Ready pod/client --timeout 5m`, image, allowedCIDR, sharingImage))
	s.addServerBlocks("west", 1) // Reverse lookups would need a newer CoreDNS.
}

// comesTo repeats kubectl until it prints a text, or with an empty text, nothing.
func (s sharingBed) comesTo(want string, args ...string) {
	s.Helper()
	s.eventually(fmt.Sprintf("kubectl %s prints %q", strings.Join(args, " "), want), func() string {
		out, err := s.try("", args...)
		if err != nil || !strings.Contains(out, want) || (want == "" && out != "") {
			return fmt.Sprintf("it prints %q, error %v", out, err)
		}
		return ""
	})
}

func inClient(script string) []string {
	return []string{"--context", "west", "exec", "client", "--", "sh", "-c", script}
}

func (s sharingBed) mustApply(cluster, manifest string) {
	s.Helper()
	if _, err := s.try(manifest, "--context", cluster, "apply", "-f", "-"); err != nil {
		s.Fatal(err)
	}
}

func (s sharingBed) checkFailover(postgres string) {
	const service = `{apiVersion: v1, kind: Service, metadata: {name: db, annotations: {service.cilium.io/global: "true"%s}},
  spec: {ports: [{name: sql, port: 5432}]}}`
	s.mustApply("east", fmt.Sprintf(service, ", causeway.io/external-host: db.cloud.example"))
	s.mustApply("west", fmt.Sprintf(service, ""))

	const write = `PGCONNECT_TIMEOUT=2 psql -XAt -h db -U test postgres ` +
		`-c "insert into writes values (current_setting('cluster_name')) returning server"`
	s.comesTo("first", inClient(write)...)

	// The old primary keeps accepting connections, as a demoted one does.
	s.run(s.nodes.Outside, asPostgres(postgres)+"/pg_ctl promote -D second\n"+zoneWith(secondDB))
	began := time.Now()
	s.kubectl(inClient("timeout 120 sh -s <<'END'\nuntil " + write + " | grep second; do sleep 0.2; done\nEND")...)
	s.Logf("psql wrote to the new primary after %.1f s, with a TTL of %v", time.Since(began).Seconds(), databaseTTL)
	s.kubectl(inClient("for i in $(seq 10); do " + write + " | grep second || exit 1; done")...)

	addresses := []string{
		"--context", "east", "get", "endpointslices", "-l", "kubernetes.io/service-name=db",
		"-o", "jsonpath={..endpoints[*].addresses[0]}",
	}
	events := []string{"--context", "east", "get", "events", "--field-selector", "involvedObject.name=db"}

	// The answer outlasts the name server, and the controller that has got it.
	s.run(s.nodes.Outside, "kill -STOP $(cat unbound.pid)")
	s.kubectl("--context", "east", "-n", "causeway-system", "delete", "pods", "-l", "app.kubernetes.io/component=controller")
	s.comesTo("Lookups of db.cloud.example have failed since", events...)
	s.comesTo("second", inClient(write)...)
	s.run(s.nodes.Outside, "kill -CONT $(cat unbound.pid)")

	s.run(s.nodes.Outside, zoneWith(providerDNS))
	s.comesTo(providerDNS+" is outside the allowed CIDRs", events...)
	s.comesTo("", addresses...)

	s.run(s.nodes.Outside, zoneWith(secondDB))
	s.comesTo("second", inClient(write)...)
}

func (s sharingBed) checkChart(helm string) {
	const annotate = "kubectl --context east annotate --overwrite namespace shop causeway.io/export-services"
	s.run(s.nodes.Workstation, fmt.Sprintf(`export HOME=$PWD
		%[1]s='*'
		%[2]s create generated
		%[2]s install generated ./generated --kube-context east -n shop --wait \
			--set image.repository=images.test/sharing,image.tag=1,service.port=8080`, annotate, helm))
	s.comesTo("chart", inClient("wget -T 3 -qO- http://generated.shop.svc.clusterset.local:8080/")...)

	s.mustApply("east", `{apiVersion: v1, kind: List, items: [
  {apiVersion: v1, kind: Service, metadata: {name: mine, namespace: shop}, spec: {ports: [{port: 80}]}},
  {apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, metadata: {name: mine, namespace: shop}},
  {apiVersion: v1, kind: Service, metadata: {name: alias, namespace: shop}, spec: {type: ExternalName, externalName: a.example}}]}`)
	names := func(cluster, kind string) []string {
		return []string{"--context", cluster, "-n", "shop", "get", kind, "-o", "jsonpath=<{.items[*].metadata.name}>"}
	}
	s.comesTo("<generated mine>", names("west", "serviceimports")...)

	s.run(s.nodes.Workstation, annotate+"='app in ('")
	s.comesTo("No ServiceExport is added or removed", "--context", "east", "get", "events", "--field-selector", "involvedObject.name=shop")
	s.comesTo("<generated mine>", names("east", "serviceexports")...)

	s.run(s.nodes.Workstation, annotate+"-")
	s.comesTo("<mine>", names("east", "serviceexports")...)
	s.comesTo("<mine>", names("west", "serviceimports")...)
	s.comesTo("alias", names("east", "services")...)
	s.comesTo("generated", names("east", "services")...)

	s.run(s.nodes.Workstation, annotate+"=app.kubernetes.io/instance=generated")
	s.comesTo("<generated mine>", names("east", "serviceexports")...)
}
