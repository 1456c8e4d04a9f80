package kubeadm

import (
	"context"
	"fmt"

	"causeway/testbed/internal/host"
)

const (
	// Registry is the name of the bed's registry, and the one that the manual
	// uses. The nodes and the workstation trust its certificate.
	Registry = "registry.example.com"

	registryCertificate = "rootfs/etc/ssl/certs/registry.pem"
	registryConfig      = `version: 0.1
log: {level: error, accesslog: {disabled: true}}
storage: {filesystem: {rootdirectory: %q}}
http: {addr: ":443", tls: {certificate: %q, key: %q}}
`
)

// startRegistry must precede the nodes, because it adds to their root file system.
func (b *Bed) startRegistry(ctx context.Context) error {
	certificate := b.Path(registryCertificate)
	key := b.Path("registry.key")
	err := run(ctx, "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
		"-subj", "/CN="+Registry, "-addext", "subjectAltName=DNS:"+Registry, "-out", certificate, "-keyout", key)
	if err != nil {
		return err
	}

	config := b.Path("registry.yaml")
	if err := writeFile(config, fmt.Sprintf(registryConfig, b.Path("registry"), certificate, key)); err != nil {
		return err
	}
	serve := b.debianProgram("usr/bin/docker-registry", "serve", config)
	if err := b.startDaemon(b.Outside(context.WithoutCancel(ctx), serve...)); err != nil {
		return err
	}

	curl := b.debianProgram("usr/bin/curl", "-fsS", "--cacert", certificate, "https://"+Registry+"/v2/")
	return b.await(ctx, "the registry", func() error {
		_, err := Output(b.Workstation(ctx, curl...))
		return err
	})
}

// InstallCLI makes a binary the workstation's clustermesh.
func (b *Bed) InstallCLI(binary string) error {
	return host.PlaceProgram(binary, b.Path("bin/clustermesh"))
}

// Push packs a static clustermesh binary as "task image" does, pushes the image
// to the bed's registry and returns its name. It also calls InstallCLI.
func (b *Bed) Push(ctx context.Context, binary string) (string, error) {
	if err := b.InstallCLI(binary); err != nil {
		return "", err
	}

	// The workstation could not download modules.
	packer := b.Path("workstation/image")
	if err := run(ctx, "go", "build", "-ldflags=-s -w", "-o", packer, "causeway/deploy/image"); err != nil {
		return "", err
	}
	return Output(b.Workstation(ctx, packer, "-binary", binary, "-push", Registry+"/causeway/clustermesh:dev"))
}
