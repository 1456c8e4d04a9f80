package ui

import (
	"errors"

	"causeway/observe/api"
)

// checkNamesOf06 rejects the answer of an agent of 0.6.0, which ignores the request for the
// Services that are not global. A search must not take that for an empty list.
func checkNamesOf06(summary *api.ServiceSummary) error {
	if summary.Others == nil {
		return errors.New("its agent is too old to list them")
	}
	return nil
}
