package kubeadm

import (
	"context"
	"errors"
	"os"
	"path/filepath"
)

const containerdRoot = "var/lib/containerd"

// buildImageStore loads Kubernetes' images on a temporary node, and keeps
// containerd's directory. Nodes that start from it unpack nothing, and share the
// programs' memory.
func buildImageStore(ctx context.Context, dir, version string) (err error) {
	b, err := locate("image-store")
	if err != nil {
		return err
	}
	b.Options = Options{Version: version, Clusters: []Cluster{{Name: "store"}}}.withDefaults()
	if err := Down(ctx, b.Name); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, Down(context.WithoutCancel(ctx), b.Name)) }()

	node := b.Nodes()[0]
	if err := inOrder(ctx, b.create, node.Start); err != nil {
		return err
	}
	for _, image := range b.kubernetesImages() {
		if err := b.LoadImage(ctx, image); err != nil {
			return err
		}
	}
	if err := node.run(ctx, "systemctl", "stop", "containerd"); err != nil {
		return err
	}
	return os.Rename(node.state(containerdRoot), dir)
}

func (b *Bed) kubernetesImages() []Image {
	imageOf := func(program, tag string) Image {
		name := filepath.Base(program)
		return Image{
			Name:       "images.test/" + name + ":" + tag,
			Entrypoint: []string{name},
			Files:      map[string]string{"usr/local/bin/" + name: program},
		}
	}

	images := []Image{
		{Name: "images.test/pause:1", Entrypoint: []string{"sleep", "inf"}},
		imageOf(filepath.Join(b.cache.debian(), "usr/bin/etcd"), etcdTag),
		imageOf(b.kubernetesProgram("coredns"), "v"+coreDNSVersion),
	}
	for _, name := range []string{"kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy"} {
		images = append(images, imageOf(b.kubernetesProgram(name), "v"+b.Version))
	}
	return images
}

// copyImageStore gives a new node Kubernetes' images.
func (n Node) copyImageStore(ctx context.Context) error {
	root := n.state(containerdRoot)
	if err := os.MkdirAll(filepath.Dir(root), 0o755); err != nil {
		return err
	}
	if err := run(ctx, "cp", "--archive", "--link", n.bed.cache.imageStore(n.bed.Version), root); err != nil {
		return err
	}

	// Layers are immutable, but containerd changes its databases in place.
	databases, err := filepath.Glob(filepath.Join(root, "*", "*.db"))
	if err != nil {
		return err
	}
	for _, database := range databases {
		if err := run(ctx, "cp", database, database+".copy"); err != nil {
			return err
		}
		if err := os.Rename(database+".copy", database); err != nil {
			return err
		}
	}
	return nil
}
