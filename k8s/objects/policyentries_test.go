package objects

import (
	"maps"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/lb/routing"
)

func TestCacheKeepsWhatPoliciesRead(t *testing.T) {
	value := []byte("a\nb")
	secret := &corev1.Secret{Type: "example.com/users", Data: map[string][]byte{
		".htpasswd": value, "auth": value, "ca.crl": value, "password": value,
	}}
	configMap := &corev1.ConfigMap{BinaryData: map[string][]byte{"ca.crl": value, "font": value}, Data: map[string]string{
		"jwks": "a\nb", "response.body": "a", "404.html": strings.Repeat("a", 2*routing.MaxPage), "dashboard.json": "a\nb",
	}}
	for range 2 { // A streamed list strips twice.
		strip(secret)
		strip(configMap)
	}
	got := slices.Concat(slices.Sorted(maps.Keys(secret.Data)), slices.Sorted(maps.Keys(configMap.Data)),
		slices.Sorted(maps.Keys(configMap.BinaryData)))
	if want := ".htpasswd auth ca.crl 404.html jwks response.body ca.crl"; strings.Join(got, " ") != want {
		t.Errorf("the cache has %q, want %s", got, want)
	}
	if n := len(configMap.Data["404.html"]); n != routing.MaxPage+1 {
		t.Errorf("a page that is too long keeps %d bytes", n)
	}
}
