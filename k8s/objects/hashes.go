package objects

import (
	corev1 "k8s.io/api/core/v1"

	"causeway/lb/routing"
)

// keepPasswordHashes restores the entries of a stripped Secret that are password
// hashes. In ingress-nginx's auth-map, their keys are the users' names.
func keepPasswordHashes(stripped *corev1.Secret, all map[string][]byte) {
	for user, value := range all {
		if routing.LooksLikeHash(value) {
			if stripped.Data == nil {
				stripped.Data = map[string][]byte{}
			}
			stripped.Data[user] = value
		}
	}
}
