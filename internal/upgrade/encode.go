package upgrade

import (
	"encoding/json"
	"fmt"
)

// encode is for this package's own types, which always marshal.
func encode(value any) []byte {
	data, err := json.Marshal(value)
	if err != nil {
		panic(fmt.Sprintf("upgrade: %T does not marshal: %v", value, err))
	}
	return data
}
