package k8s

import (
	"context"
	"net"
	"strings"

	"k8s.io/client-go/rest"
)

// PodDialer returns a TCP dialer that resolves the endpoints' names with
// [PodResolver]. It returns nil if no endpoint names a pod of a headless Service.
func PodDialer(
	cfg *rest.Config, endpoints []string,
) (func(ctx context.Context, address string) (net.Conn, error), error) {
	for _, endpoint := range endpoints {
		host, _, _ := net.SplitHostPort(strings.TrimPrefix(endpoint, "https://"))
		if parts := strings.Split(host, "."); len(parts) == 4 && parts[3] == "svc" {
			resolver, err := PodResolver(cfg, parts[1], parts[2])
			if err != nil {
				return nil, err
			}
			dialer := &net.Dialer{Resolver: resolver}
			return func(ctx context.Context, address string) (net.Conn, error) {
				return dialer.DialContext(ctx, "tcp", address)
			}, nil
		}
	}
	return nil, nil
}
