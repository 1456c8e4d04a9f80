package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Types the second example of docs/use/hosts.md, which uses examples/hosts/shop.yaml
// and examples/hosts/policy.yaml. The cluster and the VMs are behind different NATs.
func TestKubernetesHostsPage(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	needBareMachines(t)
	testenv.Tools(t, "haproxy")
	path := testenv.PostgreSQL(t) + ":/usr/bin:/bin"
	parallel(t)
	deb := debianPackage(t)
	a := appsBed{checkout: t.TempDir(), kube: ownKubernetes(t, testbed.Options{
		Clusters: []string{"east"}, Nodes: 1, Bare: true, NAT: testbed.NATLoadBalancer,
	})}
	a.noError(os.CopyFS(filepath.Join(a.checkout, "examples"), os.DirFS("../../examples")))
	a.addImages(map[string]any{"image": "postgres:*", "env": map[string]string{"PATH": path}})
	a.must("install", "--context", "east", "--etcd-members", "1")

	b := joinBed{&mesh{T: t, bed: a.bed}, testbed.MachinesOf(a.bed)}
	before := map[string]string{}
	for _, vm := range []string{"vm1", "vm2"} {
		before[vm] = b.boot(vm, testbed.MachineOptions{NAT: "office"})
		b.feed(vm, deb, "rm /usr/bin/clustermesh; cat >/root/causeway_VERSION_amd64.deb")
	}
	b.on("vm1", "systemctl start postgresql@$(ls /etc/postgresql | tail -n 1)-main")

	_, section, found := strings.Cut(readPage(t, "../../docs/use/hosts.md"), "\n## A database behind NAT\n")
	if !found {
		t.Fatal("docs/use/hosts.md has no section with the example")
	}
	section, _, _ = strings.Cut(section, "\n## ")

	for _, block := range codeBlock.FindAllStringSubmatch(section, -1) {
		session, prompted := strings.CutPrefix(block[1]+block[2], "$ ")
		if !prompted {
			typeWithSSH(a, session, "")
			continue
		}
		for step := range strings.SplitSeq(session, "\n$ ") {
			line, output, _ := strings.Cut(step, "\n")
			typeWithSSH(a, line, output)
			if strings.Contains(line, "--transit loadbalancer") {
				address := a.provision("east")
				a.await("tokens have the load balancer's address", func() error {
					_, err := a.shell("clustermesh token create --context east --ttl 10s -o json | grep -F " + address)
					return err
				})
			}
		}
	}

	b.stage("package upgrade and purge", func(b joinBed) {
		b.on("vm1", `[ -z "$(dpkg --verify causeway | grep -v /pki)" ]`)
		typeWithSSH(a, "clustermesh token create --context east | ssh root@vm1 clustermesh join --group vms", "")
		b.addToGroup("vm1", "vm2")
		const install, call = "dpkg -i /root/causeway_*.deb", "curl -sS -m 2 web.shop.svc.cluster.local/hostname"
		b.on("vm2", install)
		b.comesTo("vm2", call, "web")
		b.stage("exported names", func(b joinBed) { checkExportedNames(a, b, "vm2") })
		b.wantPrinted(b.on("vm1", "dpkg --remove causeway"), "is still in the group")
		b.on("vm1", install+"; clustermesh join --resume; clustermesh status --wait 2m")
		for _, vm := range []string{"vm2", "vm1"} {
			b.wantPrinted(b.on(vm, "dpkg --purge causeway"), vm+" has left")
			b.restored(vm, before[vm])
		}
	})
}

// debianPackage returns the content of the .deb with the tests' binary.
func debianPackage(t *testing.T) string {
	binary, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	out, err := exec.Command("go", "-C", "../../deploy/package", "run", ".", "-binary", binary, "-output", dir,
		"-os", "linux", "-arch", runtime.GOARCH, "-version", "1").CombinedOutput()
	if err != nil {
		t.Fatalf("building the package: %v\n%s", err, out)
	}
	return readPage(t, filepath.Join(dir, "causeway_1_"+runtime.GOARCH+".deb"))
}

// typeWithSSH runs a script in which ssh leads to the bed's machines. It must print
// the lines of output, with "…" for any text, and succeed unless they show an error.
// Only queries are repeated, while a change propagates. A denial must hold at once.
func typeWithSSH(a appsBed, script, output string) {
	a.Helper()
	ssh := `set -o pipefail; ssh() { clustermesh testbed --dir ` + a.bed.Dir() +
		` exec "machine:${1#root@}" -- sh -c "cd; ${*:2}"; }` + "\n"
	attempt := func() error {
		out, err := a.shell(ssh + script)
		a.Logf("$ %s\n%s", script, out)
		for line := range strings.Lines(output) {
			pattern := strings.ReplaceAll(regexp.QuoteMeta(strings.TrimSpace(line)), "…", ".*")
			if !regexp.MustCompile("(?m)^" + pattern).Match(out) {
				return fmt.Errorf("the output lacks %q", line)
			}
		}
		if strings.Contains(output, "error:") {
			return nil
		}
		return err
	}
	if output != "" && !strings.Contains(script, "clustermesh") && !strings.Contains(output, "error:") {
		a.await(script, attempt)
	} else {
		a.noError(attempt())
	}
}
