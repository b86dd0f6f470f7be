package guest

import "fermata/nodeagent/internal/pages"

// Pages returns what the agent knows about the memory and disks of the guest's machine. Detach ends that.
func (g *Guest) Pages() *pages.Guest {
	for {
		if p := g.pages.Load(); p != nil {
			return p
		}
		g.pages.CompareAndSwap(nil, pages.NewGuest())
	}
}

// SetPages is for a guest that takes over the machine of another one.
func (g *Guest) SetPages(p *pages.Guest) { g.pages.Store(p) }
