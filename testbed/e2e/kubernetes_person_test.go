package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// person is a user with only one of Causeway's ClusterRoles in each cluster, and
// so without pods/exec.
type person struct {
	k          *kube
	kubeconfig string
}

func (k *kube) person(role string, clusters ...string) *person {
	k.Helper()
	p := &person{k, filepath.Join(k.TempDir(), role)}
	all := k.kubectl("config", "view", "--raw", "--flatten")
	if err := os.WriteFile(p.kubeconfig, []byte(all), 0o600); err != nil {
		k.Fatal(err)
	}
	for _, c := range clusters {
		k.kubectl("--context", c, "create", "serviceaccount", role)
		k.kubectl("--context", c, "create", "clusterrolebinding", role, "--clusterrole", role, "--serviceaccount", "default:"+role)
		user := role + "-" + c
		k.kubectl("--kubeconfig", p.kubeconfig, "config", "set-credentials", user, "--token", k.kubectl("--context", c, "create", "token", role))
		k.kubectl("--kubeconfig", p.kubeconfig, "config", "set-context", c, "--user", user)
	}
	return p
}

func (p *person) clustermesh(args ...string) (string, error) {
	cmd := exec.CommandContext(p.k.Context(), p.k.bed.Internals().Binary(), args...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+p.kubeconfig)
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("clustermesh %s: %w:\n%s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}

func (p *person) must(args ...string) string {
	p.k.Helper()
	out, err := p.clustermesh(args...)
	if err != nil {
		p.k.Fatal(err)
	}
	return out
}
