package lb

import (
	"fmt"
	"strings"

	"causeway/internal/validate"
)

// MaxAppProtocol is the maximum length of a stored appProtocol in bytes: a DNS
// subdomain, a slash and a Kubernetes label.
const MaxAppProtocol = 253 + 1 + 63

// appProtocols holds the known appProtocol values: Kubernetes' own
// (https://kubernetes.io/docs/concepts/services-networking/service/#application-protocol),
// those customary in service meshes, ours for HTTP/1 only, which has no
// standard name, and common IANA service names
// (https://www.iana.org/assignments/service-names-port-numbers) that are not
// cleartext HTTP.
var appProtocols = map[string]AppProtocol{
	"http": AppHTTP, "http-alt": AppHTTP, "grpc-web": AppHTTP,
	// WebSocket (RFC 6455) needs Upgrade, which HTTP/2 lacks.
	"kubernetes.io/ws": AppHTTP1, "ws": AppHTTP1, "causeway.io/http1": AppHTTP1,
	"kubernetes.io/h2c": AppHTTP2, "h2c": AppHTTP2, "http2": AppHTTP2, "grpc": AppHTTP2,
	"https": AppTCP, "tls": AppTCP, "tcp": AppTCP, "kubernetes.io/wss": AppTCP, "wss": AppTCP,
	"amqp": AppTCP, "amqps": AppTCP, "cassandra": AppTCP, "domain": AppTCP, "dns": AppTCP, "ftp": AppTCP,
	"imap": AppTCP, "imaps": AppTCP,
	"kafka": AppTCP, "ldap": AppTCP, "ldaps": AppTCP, "memcache": AppTCP, "memcached": AppTCP,
	"mongo": AppTCP, "mongodb": AppTCP,
	"mqtt": AppTCP, "mysql": AppTCP, "nats": AppTCP, "postgres": AppTCP, "postgresql": AppTCP,
	"redis": AppTCP, "sip": AppTCP, "smtp": AppTCP,
	"smtps": AppTCP, "ssh": AppTCP, "xmpp-client": AppTCP, "zookeeper": AppTCP,
}

// ParseAppProtocol returns the protocol that an appProtocol value names. It is
// case-insensitive, like IANA's registry (RFC 6335 section 5.1). For an unknown
// value, the protocol is detected per connection.
func ParseAppProtocol(s string) AppProtocol { return appProtocols[strings.ToLower(s)] }

func checkAppProtocol(p ServicePort) error {
	if len(p.AppProtocol) > MaxAppProtocol {
		return fmt.Errorf("port %d/%s: appProtocol %s has %d bytes, at most %d are allowed",
			p.Port, p.Protocol, validate.Quote(p.AppProtocol), len(p.AppProtocol), MaxAppProtocol)
	}
	return nil
}
