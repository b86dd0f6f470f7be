package inventory

import "context"

// ChangeCordon gives a node the cordon that change returns for its present one, and returns that. An empty one is none.
func (r *Registry) ChangeCordon(ctx context.Context, node string, change func(string) string) (string, error) {
	r.cordoning.Lock()
	defer r.cordoning.Unlock()
	var cordon string
	err := r.cfg.Term.Surely(ctx, func(ctx context.Context) error {
		info, err := Lookup(ctx, r.cfg.Store, node)
		if err != nil {
			return err
		}
		if cordon = change(info.GetCordon()); cordon == info.GetCordon() {
			return nil
		}
		return r.cfg.Store.CordonNode(ctx, r.cfg.Term.Fence(), node, cordon)
	})
	if err == nil && cordon == "" { // clusters may be waiting for it
		r.tellOfNode(node)
	}
	return cordon, err
}
