package main

import (
	"fmt"
	"net"
	"net/http"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// destination is a tag in a registry.
type destination struct {
	tag       name.Tag
	transport http.RoundTripper
}

// parseDestination requires a registry and a tag, so that a short name cannot
// publish the image on Docker Hub.
func parseDestination(image string, plainHTTP bool) (destination, error) {
	if strings.Contains(image, "://") { // The library would take the scheme for the host.
		return destination{}, fmt.Errorf("-push %q is a URL: use REGISTRY/REPOSITORY:TAG", image)
	}
	d := destination{transport: httpsOnly{remote.DefaultTransport}}
	options := []name.Option{name.StrictValidation}
	if plainHTTP {
		d.transport = remote.DefaultTransport
		options = append(options, name.Insecure)
	}
	var err error
	if d.tag, err = name.NewTag(image, options...); err != nil {
		return d, fmt.Errorf("-push %q is not REGISTRY/REPOSITORY:TAG: %w", image, err)
	}
	return d, nil
}

// checkAccess finds a wrong name or password before the build, which takes minutes.
func (d destination) checkAccess() error {
	if err := remote.CheckPushPermission(d.tag, authn.DefaultKeychain, d.transport); err != nil {
		return fmt.Errorf("cannot push to %s: %w\nCheck the name, and log in to %s with docker, podman or skopeo",
			d.tag, err, d.tag.RegistryStr())
	}
	return nil
}

// push uploads an index, and returns its name with the digest in place of the tag.
func (d destination) push(index v1.ImageIndex) (string, error) {
	err := remote.WriteIndex(d.tag, index,
		remote.WithAuthFromKeychain(authn.DefaultKeychain), remote.WithTransport(d.transport))
	if err != nil {
		return "", fmt.Errorf("pushing %s: %w", d.tag, err)
	}
	digest, err := index.Digest()
	return strings.TrimSuffix(d.tag.String(), ":"+d.tag.TagStr()) + "@" + digest.String(), err
}

// httpsOnly allows plain HTTP only on loopback. The library falls back to it for
// any private IP, which would expose the credentials.
type httpsOnly struct{ next http.RoundTripper }

func (t httpsOnly) RoundTrip(r *http.Request) (*http.Response, error) {
	if host := r.URL.Hostname(); r.URL.Scheme == "https" || host == "localhost" || net.ParseIP(host).IsLoopback() {
		return t.next.RoundTrip(r)
	}
	if r.Body != nil {
		r.Body.Close()
	}
	return nil, fmt.Errorf("%s needs -plain-http to be used without TLS", r.URL.Host)
}
