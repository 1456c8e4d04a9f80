package lb

import (
	"fmt"
	"strings"

	"causeway/internal/validate"
)

// keyPrefix starts every key; it is kvstore.Prefix, which this package may not import.
const keyPrefix = "causeway/v1/"

// ServicesPrefix returns the etcd key prefix of a cluster's services.
func ServicesPrefix(cluster string) string { return keyPrefix + "services/" + cluster + "/" }

// ServiceKey returns the etcd key of a cluster's service.
func ServiceKey(cluster string, name Name) string {
	return ServicesPrefix(cluster) + name.Namespace + "/" + name.Name
}

// SlicesPrefix returns the etcd key prefix of a cluster's slices.
func SlicesPrefix(cluster string) string { return keyPrefix + "slices/" + cluster + "/" }

// ServiceSlicesPrefix returns the etcd key prefix of one service's slices.
func ServiceSlicesPrefix(cluster string, service Name) string {
	return SlicesPrefix(cluster) + service.Namespace + "/" + service.Name + "/"
}

// SliceKey returns the etcd key of a slice.
func SliceKey(cluster string, service Name, slice string) string {
	return ServiceSlicesPrefix(cluster, service) + slice
}

// splitKey returns the n parts after "causeway/v1/KIND/".
func splitKey(key, kind string, n int) ([]string, error) {
	rest, found := strings.CutPrefix(key, keyPrefix+kind+"/")
	parts := strings.Split(rest, "/")
	if !found || len(parts) != n {
		return nil, fmt.Errorf("key %s is not a valid entry key under %s%s/",
			validate.Quote(key), keyPrefix, kind)
	}
	return parts, nil
}
