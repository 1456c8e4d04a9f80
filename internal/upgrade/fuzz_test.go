package upgrade

import (
	"bytes"
	"encoding/json"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

// FuzzRouteSessions checks that a converted route stays as it is, and that damaged JSON is left
// for its owner to report.
func FuzzRouteSessions(f *testing.F) {
	fuzzdoc.Run(f, []string{
		`{"spec":{"rules":[{},{"sessionPersistence":{"sessionName":"s","cookieConfig":{"lifetimeType":"Session"}}}]}}`,
		`{"items":[{"spec":{"rules":[{"sessionPersistence":{"sessionName":"s","type":"Header"}}]}}]}`,
		`{"sessionPersistence":`,
	}, func(t *testing.T, data []byte) {
		converted := RouteSessions(data)
		if !bytes.Equal(converted, data) && (!json.Valid(data) || !json.Valid(converted)) {
			t.Errorf("it becomes %q", converted)
		}
		if again := RouteSessions(converted); !bytes.Equal(again, converted) {
			t.Errorf("%s changes again, to %s", converted, again)
		}
	})
}

// FuzzRemovedOptions checks that one pass drops all that was removed.
func FuzzRemovedOptions(f *testing.F) {
	fuzzdoc.Run(f, []string{
		"cluster: {name: vms, closeHostPorts: true}\npeering: {masqueradePods: false, quota: 10000000}",
		"masqueradePeers: true\nacknowledge: [started-without-policy, encryption-not-fips]",
	}, func(t *testing.T, text []byte) {
		for _, migrate := range []func([]byte) []byte{AgentConfig, InstallOptions} {
			migrated := migrate(text)
			if again := migrate(migrated); !bytes.Equal(again, migrated) {
				t.Errorf("%s changes again, to %s", migrated, again)
			}
		}

		if err := CheckSettings(AgentConfig(text)); err != nil {
			t.Errorf("the migrated settings are rejected: %v", err)
		}
	})
}
