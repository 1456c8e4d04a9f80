package controller

import (
	"maps"
	"testing"
	"time"

	"causeway/identity/pki"
)

func TestClientCertificateRenewal(t *testing.T) {
	now := time.Now()
	ca, _ := pki.NewAuthority("east", now)
	replaced, _ := pki.NewAuthority("east", now)
	good, err := renewedItems(nil, ca, pki.UserUI, now)
	if err != nil || len(good) != 3 {
		t.Fatalf("an empty Secret gets %v, %v", good, err)
	}
	withoutKey := maps.Clone(good)
	delete(withoutKey, "tls.key")
	for name, c := range map[string]struct {
		has     map[string][]byte
		ca      *pki.Authority
		user    string
		days    int
		renewed bool
	}{
		"valid":         {good, ca, pki.UserUI, 50, false},
		"due":           {good, ca, pki.UserUI, 70, true},
		"a replaced CA": {good, replaced, pki.UserUI, 0, true},
		"another user":  {good, ca, pki.UserHubble, 0, true},
		"no key":        {withoutKey, ca, pki.UserUI, 0, true},
	} {
		items, err := renewedItems(c.has, c.ca, c.user, now.AddDate(0, 0, c.days))
		if err != nil || (items != nil) != c.renewed {
			t.Errorf("%s: renewed: %t, %v", name, items != nil, err)
		}
	}
}
