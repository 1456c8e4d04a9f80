package api

import "context"

// ServiceNames is ServiceSummary with the names of the services that are not global.
func (c *Client) ServiceNames(ctx context.Context) (*ServiceSummary, error) {
	return get[*ServiceSummary](ctx, c, PathServiceSummary+"?others=true")
}
