package routing

import (
	"encoding/json"
	"slices"
	"strings"
)

// restrictedSuffix ends the encoded name of a listener with an access control. A
// reader that loses Listener.Filters keeps the suffix, and then finds no
// route for that name. The listener still claims its hostname, so that no broader
// one serves it. Kubernetes allows no "#" in a listener's name.
const restrictedSuffix = "#restricted"

// plainListeners has the default encoding.
type plainListeners Listeners

// MarshalJSON adds restrictedSuffix.
func (l *Listeners) MarshalJSON() ([]byte, error) {
	encoded := plainListeners(*l)
	encoded.Listeners = slices.Clone(l.Listeners)
	for i := range encoded.Listeners {
		if one := &encoded.Listeners[i]; one.Restricts() {
			one.Name += restrictedSuffix
		}
	}
	return json.Marshal(encoded)
}

// UnmarshalJSON keeps the suffix of a listener whose filters were dropped on the way.
func (l *Listeners) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, (*plainListeners)(l))
	for i := range l.Listeners {
		if one := &l.Listeners[i]; len(one.Filters) > 0 {
			one.Name = strings.TrimSuffix(one.Name, restrictedSuffix)
		}
	}
	return err
}
