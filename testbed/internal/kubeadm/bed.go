// Package kubeadm runs real Kubernetes nodes in namespaces, much as kind does in
// containers: systemd, containerd, runc, the kubelet and a control plane made by
// kubeadm. It prepares nothing for Causeway, and changes no setting of the machine.
//
//	b, err := kubeadm.Up(ctx, "demo", kubeadm.Options{Clusters: []kubeadm.Cluster{{Name: "east"}}})
//	image, err := b.Push(ctx, binary)
//	err = b.Workstation(ctx, "clustermesh", "install", "--context", "east", "--image", image).Run()
//	err = kubeadm.Down(ctx, "demo")
//
// It needs root on amd64, and a working directory in this module. It must not
// import the product, so that it compiles in seconds. See docs/develop/testbed.md#real-nodes.
package kubeadm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"causeway/testbed/internal/host"
)

// Bed is a set of clusters on one private network. All its state is in files,
// so it outlives the process that started it.
type Bed struct {
	Options
	Name string

	cache  cache
	cgroup string
}

func locate(name string) (*Bed, error) {
	if !validName.MatchString(name) {
		return nil, fmt.Errorf("the bed name %q must match %s", name, validName)
	}
	c, err := openCache()
	if err != nil {
		return nil, err
	}
	mount, err := Output(exec.Command("findmnt", "--first-only", "-n", "-t", "cgroup2", "-o", "TARGET"))
	if err != nil {
		return nil, fmt.Errorf("looking for a cgroup v2 mount: %w", err)
	}
	return &Bed{Name: name, cache: c, cgroup: filepath.Join(mount, "causeway-nodes."+name)}, nil
}

// Up starts a bed. If that fails, the caller can examine what has started, and
// must remove it with Down.
func Up(ctx context.Context, name string, options Options) (*Bed, error) {
	b, err := locate(name)
	if err != nil {
		return nil, err
	}
	b.Options = options.withDefaults()
	if err := b.validate(); err != nil {
		return nil, err
	}
	if err := Prepare(ctx, b.Version); err != nil {
		return nil, err
	}
	if err := inOrder(ctx, b.create, b.startWorkstation, b.startRegistry); err != nil {
		return nil, err
	}

	for _, c := range b.Clusters {
		if err := b.forwardAPIServer(ctx, b.Nodes(c.Name)[0]); err != nil {
			return nil, err
		}
	}

	if err := b.startEmptyNodes(ctx, b.Nodes()); err != nil {
		return nil, err
	}
	return b, each(ctx, b.Clusters, b.startCluster)
}

func (b *Bed) startEmptyNodes(ctx context.Context, nodes []Node) error {
	err := each(ctx, nodes, func(ctx context.Context, n Node) error {
		return inOrder(ctx, n.copyImageStore, n.Start)
	})
	if err != nil {
		return err
	}
	return b.loadWorkload(ctx, nodes)
}

// Rebuild cuts the power of a cluster's nodes, erases their disks, and makes a new
// cluster with the same names and addresses.
func (b *Bed) Rebuild(ctx context.Context, cluster string) error {
	i := slices.IndexFunc(b.Clusters, func(c Cluster) bool { return c.Name == cluster })
	if i < 0 {
		return fmt.Errorf("the bed has no cluster %s", cluster)
	}

	nodes := b.Nodes(cluster)
	err := each(ctx, nodes, func(ctx context.Context, n Node) error {
		if err := n.Stop(ctx); err != nil {
			return err
		}
		return os.RemoveAll(n.state(""))
	})
	if err != nil {
		return err
	}

	if err := b.startEmptyNodes(ctx, nodes); err != nil {
		return err
	}
	return b.startCluster(ctx, b.Clusters[i])
}

// create makes all that a node needs in order to boot.
func (b *Bed) create(ctx context.Context) error {
	err := os.Mkdir(b.Path(), 0o700)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("the bed %s exists: take it down, or choose another name", b.Name)
	}
	if err != nil {
		return err
	}

	options, err := json.Marshal(b.Options)
	if err != nil {
		return err
	}
	if err := writeFile(b.Path("options.json"), string(options)); err != nil {
		return err
	}
	return inOrder(ctx, b.buildPrograms, b.writeLayers, b.createNetwork)
}

// Open returns a bed that Up has started.
func Open(name string) (*Bed, error) {
	b, err := locate(name)
	if err != nil {
		return nil, err
	}
	options, err := os.ReadFile(b.Path("options.json"))
	if err != nil {
		return nil, fmt.Errorf("the bed %s is not up: %w", name, err)
	}
	return b, json.Unmarshal(options, &b.Options)
}

// Down removes whatever exists of a bed.
func Down(ctx context.Context, name string) error {
	b, err := locate(name)
	if err != nil {
		return err
	}
	if err := endCgroup(ctx, b.cgroup); err != nil {
		return err
	}

	namespaces, err := filepath.Glob(host.NetnsPath(b.namespace("*")))
	if err != nil {
		return err
	}
	for _, file := range namespaces {
		if err := run(ctx, "ip", "netns", "delete", filepath.Base(file)); err != nil {
			return err
		}
	}
	host.ReleaseNetnsDir()
	return os.RemoveAll(b.Path())
}

// Freeze suspends or resumes all of the bed's processes.
func (b *Bed) Freeze(frozen bool) error {
	value := "0"
	if frozen {
		value = "1"
	}
	return os.WriteFile(filepath.Join(b.cgroup, "cgroup.freeze"), []byte(value), 0)
}

// Path returns a path in the bed's directory. That is inside the cache, because
// nodes share the cache's files through hard links.
func (b *Bed) Path(elements ...string) string {
	return b.cache.path("beds", b.Name, filepath.Join(elements...))
}

// Kubectl runs kubectl on the workstation.
func (b *Bed) Kubectl(ctx context.Context, cluster string, args ...string) (string, error) {
	return Output(b.Workstation(ctx, append([]string{"kubectl", "--context", cluster}, args...)...))
}

// Apply applies YAML documents to a cluster.
func (b *Bed) Apply(ctx context.Context, cluster, manifests string) error {
	cmd := b.Workstation(ctx, "kubectl", "--context", cluster, "apply", "-f", "-")
	cmd.Stdin = strings.NewReader(manifests)
	_, err := Output(cmd)
	return err
}

// inOrder runs steps until one fails.
func inOrder(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// each calls fn for all items concurrently. The first error cancels the others.
func each[T any](ctx context.Context, items []T, fn func(context.Context, T) error) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, item := range items {
		group.Go(func() error { return fn(ctx, item) })
	}
	return group.Wait()
}
