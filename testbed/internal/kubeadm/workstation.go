package kubeadm

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"

	"causeway/testbed/internal/host"
)

// Workstation returns a command that runs on the user's computer. As with kind
// on macOS, that reaches no node: the API servers and the registry are forwarded
// to its loopback address. It sees the machine's files, but has its own
// /usr/local/bin, with kubectl.
func (b *Bed) Workstation(ctx context.Context, args ...string) *exec.Cmd {
	return b.userCommand(ctx, "workstation", args)
}

func (b *Bed) userCommand(ctx context.Context, place string, args []string) *exec.Cmd {
	enter := append(enterNetwork(b.namespace(place)), b.Path("bin/nodetool"), "bind",
		"/usr/local/bin="+b.Path("bin"), "/etc/hosts="+b.Path("workstation/hosts"))

	var kubeconfigs []string
	for _, c := range b.Clusters {
		kubeconfigs = append(kubeconfigs, b.Kubeconfig(c.Name))
	}

	cmd := b.command(ctx, place, enter, args)
	cmd.Env = append(os.Environ(),
		"PATH="+b.Path("bin")+":"+os.Getenv("PATH"),
		"KUBECONFIG="+strings.Join(kubeconfigs, ":"),
		"KUBECACHEDIR="+b.Path("workstation/cache"),
		"DOCKER_CONFIG="+b.Path("workstation"),
		"SSL_CERT_FILE="+b.Path(registryCertificate),
		"NO_PROXY=*", "no_proxy=*")
	return cmd
}

// Kubeconfig returns the path of a file that has only one cluster's context.
func (b *Bed) Kubeconfig(cluster string) string {
	return b.Path("workstation", cluster+".kubeconfig")
}

func (b *Bed) startWorkstation(ctx context.Context) error {
	if err := writeFile(b.Path("workstation/hosts"), "127.0.0.1 localhost "+Registry+"\n"); err != nil {
		return err
	}

	// Without this file, registry clients would look for the user's credentials.
	if err := writeFile(b.Path("workstation/config.json"), "{}"); err != nil {
		return err
	}
	if err := addNamespace(ctx, b.namespace("workstation")); err != nil {
		return err
	}
	return b.forward(ctx, 443, "outside", "443")
}

var (
	serverURL = regexp.MustCompile(`https://\S+`)
	adminName = regexp.MustCompile(`kubernetes-admin\S*`)
)

// apiServerPort returns the workstation's port for a control plane node.
func apiServerPort(n Node) int { return 6400 + int(n.firstAddress.As4()[3]) }

func (b *Bed) forwardAPIServer(ctx context.Context, n Node) error {
	return b.forward(ctx, apiServerPort(n), n.Name, "6443")
}

// writeKubeconfig gives the workstation a context for a control plane node.
func (b *Bed) writeKubeconfig(n Node) error {
	admin, err := os.ReadFile(n.Path("/etc/kubernetes/admin.conf"))
	if err != nil {
		return err
	}

	config := serverURL.ReplaceAllString(string(admin), fmt.Sprint("https://127.0.0.1:", apiServerPort(n)))
	config = adminName.ReplaceAllString(config, n.Cluster)

	// kubectl may be reading the file, for another cluster.
	file := b.Kubeconfig(n.Cluster)
	if err := os.WriteFile(file+".new", []byte(config), 0o600); err != nil {
		return err
	}
	return os.Rename(file+".new", file)
}

// forward connects a loopback port of the workstation to a port of a host.
func (b *Bed) forward(ctx context.Context, port int, target, targetPort string) error {
	var socket *os.File
	err := host.InNS(b.namespace("workstation"), func() error {
		listener, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port})
		if err != nil {
			return err
		}
		defer listener.Close()
		socket, err = listener.File()
		return err
	})
	if err != nil {
		return err
	}
	defer socket.Close()

	cmd := b.Outside(context.WithoutCancel(ctx), b.Path("bin/nodetool"), "forward", b.Path("hosts", target), targetPort)
	cmd.ExtraFiles = []*os.File{socket}
	return b.startDaemon(cmd)
}
