package realnodes

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed/internal/kubeadm"
	"causeway/testbed/internal/transcript"
)

var applicationFiles = []string{
	"examples/application/east/peering.yaml",
	"examples/application/east/store.yaml",
	"examples/application/east/values.yaml",
	"examples/application/west/peering.yaml",
	"examples/application/west/store.yaml",
	"examples/application/west/values.yaml",
	"examples/application/store/db.yaml",
	"examples/application/store/gateway.yaml",
	"examples/application/store/policy.yaml",
	"examples/application/store/stock.yaml",
	"examples/application/store/web.yaml",
	"examples/application/deny-west.yaml",
	"examples/application/grpc.sh",
	"examples/application/sql.sh",
}

// TestWorkedApplication types docs/use/application.md, from Git to a failover.
func TestWorkedApplication(t *testing.T) {
	testenv.Release(t, testenv.Nodes)
	testenv.RealNodes(t)
	testenv.Tools(t, "curl", "git")
	helm := testenv.Helm(t, 4)
	postgres := testenv.PostgreSQL(t)

	b := startBed(t, kubeadm.Cluster{Name: "east", Storage: true}, kubeadm.Cluster{Name: "west", Storage: true})
	b.offerHelm(helm)
	b.loadPostgreSQL(postgres)

	// The page makes commits.
	for _, role := range []string{"AUTHOR", "COMMITTER"} {
		t.Setenv("GIT_"+role+"_NAME", "Reader")
		t.Setenv("GIT_"+role+"_EMAIL", "reader@example.com")
	}

	// fsGroup does not apply to a host path, so kind's provisioner opens its volumes like this.
	for _, n := range b.Nodes() {
		b.run(n.Name, "install", "-d", "-m", "777", "/var/volumes/0", "/var/volumes/1", "/var/volumes/2", "/var/volumes/3")
	}

	r := newReader(b)
	const chart = "deploy/helm/causeway"
	b.must(os.CopyFS(filepath.Join(r.dir, chart), os.DirFS(filepath.Join(checkout, chart))))
	fillInAddresses(b, r)

	steps, undo := taskSteps(b, "application")
	r.follow(b, steps...)
	r.follow(b, undo...)
}

// fillInAddresses makes the edits that the page asks for.
func fillInAddresses(b bed, r reader) {
	addresses := strings.NewReplacer(
		pagePool, addressPool,
		"192.0.2.144/28", "172.18.0.144/28",
		"nodes.east.example.com", b.Node("east-1").Address().String(),
		"nodes.west.example.com", b.Node("west-1").Address().String(),
	)
	for _, file := range applicationFiles {
		edited := addresses.Replace(readPage(b, file))
		b.must(os.WriteFile(filepath.Join(r.dir, file), []byte(edited), 0o644))
	}
}

var yamlBlock = regexp.MustCompile("(?s)```yaml\n(.*?)```")

func TestApplicationPageQuotesItsFiles(t *testing.T) {
	b := bed{t: t}
	var files strings.Builder
	for _, file := range applicationFiles {
		files.WriteString(readPage(b, file))
	}

	for _, block := range yamlBlock.FindAllStringSubmatch(readPage(b, "docs/use/application.md"), -1) {
		if err := transcript.Match(files.String(), strings.Split(block[1], "\n")); err != nil {
			t.Error(err)
		}
	}
}
