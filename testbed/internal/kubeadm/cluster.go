package kubeadm

import (
	"context"
	"embed"
	"net/netip"
	"regexp"
	"strings"
	"syscall"
	"text/template"
)

const kubeadmConfig = "/etc/kubeadm.yaml"

//go:embed templates
var templates embed.FS

func render(name string, data any) (string, error) {
	parsed, err := template.ParseFS(templates, "templates/"+name)
	if err != nil {
		return "", err
	}
	var text strings.Builder
	err = parsed.Execute(&text, data)
	return text.String(), err
}

// startCluster makes a cluster of running nodes.
func (b *Bed) startCluster(ctx context.Context, c Cluster) error {
	nodes := b.Nodes(c.Name)
	if err := nodes[0].kubeadm(ctx, "init", c, ""); err != nil {
		return err
	}
	if err := b.writeKubeconfig(nodes[0]); err != nil {
		return err
	}
	if err := b.adaptCoreDNS(ctx, c.Name); err != nil {
		return err
	}

	if c.Network == PTP {
		if err := b.applyTemplate(ctx, c.Name, "ptp.yaml", c); err != nil {
			return err
		}
	}
	if c.Storage {
		if err := b.applyTemplate(ctx, c.Name, "storage.yaml", nodes); err != nil {
			return err
		}
	}

	err := each(ctx, nodes[1:], func(ctx context.Context, n Node) error {
		token, err := Output(nodes[0].Command(ctx, "kubeadm", "token", "create"))
		if err != nil {
			return err
		}
		return n.kubeadm(ctx, "join", c, token)
	})
	if err != nil {
		return err
	}

	if c.Network == PTP {
		_, err = b.Kubectl(ctx, c.Name, "wait", "nodes", "--all", "--for=condition=Ready", "--timeout=10m")
	}
	return err
}

// kubeadm runs "kubeadm init" or "kubeadm join" with the template of that name.
func (n Node) kubeadm(ctx context.Context, verb string, c Cluster, token string) error {
	var openFiles syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &openFiles); err != nil {
		return err
	}

	config, err := render(verb+".yaml", struct {
		Cluster
		Version, Token string
		Address        netip.Addr
		MaxOpenFiles   uint64
	}{c, n.bed.Version, token, n.Address(), min(openFiles.Max, 1<<19)})
	if err != nil {
		return err
	}
	if err := writeFile(n.Path(kubeadmConfig), config); err != nil {
		return err
	}
	return n.run(ctx, "kubeadm", verb, "--config", kubeadmConfig)
}

// newCacheOptions matches lines of kubeadm's Corefile that CoreDNS 1.8 rejects.
var newCacheOptions = regexp.MustCompile(`(?m)^ *disable (success|denial) .*\n`)

func (b *Bed) adaptCoreDNS(ctx context.Context, cluster string) error {
	config, err := b.Kubectl(ctx, cluster, "-n", "kube-system", "get", "configmap/coredns", "-o", "yaml")
	if err != nil {
		return err
	}
	return b.Apply(ctx, cluster, newCacheOptions.ReplaceAllString(config, ""))
}

func (b *Bed) applyTemplate(ctx context.Context, cluster, name string, data any) error {
	manifests, err := render(name, data)
	if err != nil {
		return err
	}
	return b.Apply(ctx, cluster, manifests)
}
