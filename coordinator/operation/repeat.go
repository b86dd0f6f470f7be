package operation

import (
	"context"
	"errors"

	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// operationID returns the ID of the operation for a request, or an empty string if the request has no ID.
func operationID(kind store.Kind, requestID string) string {
	if requestID == "" {
		return ""
	}
	return string(kind) + "-" + requestID
}

// repeatable is a start, stop or restart. The transaction that ends it well also notes its ID in the
// cluster's record. (A checkpoint notes its request in its manifest.)
type repeatable interface {
	operation
	// screen refuses a request before the cluster is claimed, so that an automatic checkpoint does not
	// give way in vain.
	screen(ctx context.Context) error
	// answer returns the result for a request that has been completed before. c is the present record.
	answer(ctx context.Context, c store.Cluster, done store.Completion) (*api.Event, error)
}

// doOnce is do for a request that the caller may repeat. If the first request is in progress, doOnce
// waits for it. If that has succeeded, doOnce changes nothing.
func (r *Runner) doOnce(ctx context.Context, kind store.Kind, cluster, requestID string, o repeatable) (*api.Event, error) {
	w := &once{repeatable: o, store: r.Store, cluster: cluster, id: operationID(kind, requestID)}
	if err := r.Term.Await(ctx, cluster, w.id); err != nil {
		return nil, asked(ctx, err)
	}
	if result, err := w.earlier(ctx); result != nil || err != nil {
		return result, err
	}
	if err := o.screen(ctx); err != nil {
		return nil, err
	}
	return r.do(ctx, kind, cluster, w.id, w)
}

// once looks for an earlier result again when the cluster is claimed, because two requests with the same
// ID may have arrived together.
type once struct {
	repeatable
	store   store.Store
	cluster string
	id      string

	result *api.Event // of the first request; set by plan
}

func (o *once) plan(ctx context.Context) (err error) {
	if o.result, err = o.earlier(ctx); o.result != nil || err != nil {
		return err
	}
	return o.repeatable.plan(ctx)
}

func (o *once) run(ctx context.Context) (*api.Event, error) {
	if o.result != nil {
		return o.result, nil
	}
	return o.repeatable.run(ctx)
}

// earlier returns the result of the request if it has been completed, and otherwise nil.
func (o *once) earlier(ctx context.Context) (*api.Event, error) {
	if o.id == "" {
		return nil, nil
	}
	c, err := o.store.Cluster(ctx, o.cluster)
	if errors.Is(err, store.ErrNotFound) { // a restart can create the cluster
		return nil, nil
	}
	if done, found := c.Completed.Find(o.id); found {
		return o.answer(ctx, c, done)
	}
	return nil, err
}
