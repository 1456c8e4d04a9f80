package servicecmd

import (
	"encoding/json"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/observe/api"
)

func FuzzHostServices(f *testing.F) {
	fuzzdoc.Run(f, []string{"stats=8125:9125/udp", `
- {service: shop/db, ports: [{port: 5432}], addresses: [127.0.0.1], labels: {tier: data}}
---
- {service: shop/web, ports: [{port: 80, hostPort: 8080}], health: {http: /healthz, timeout: 3s}}`,
	}, func(t *testing.T, text []byte) {
		if p, ok := parseHostPort(string(text)); ok && p.Port == 0 {
			t.Errorf("accepted the port %+v", p)
		}
		all, _ := parseHostServices(text)
		var received []api.HostService
		sent, _ := json.Marshal(all)
		if err := json.Unmarshal(sent, &received); err != nil || len(received) != len(all) {
			t.Errorf("the agent cannot read %s: %v", sent, err)
		}
	})
}
