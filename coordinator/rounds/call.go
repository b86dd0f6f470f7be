package rounds

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"fermata/coordinator/deploy"
	"fermata/coordinator/nodeconn"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// call makes one call to a node on its own goroutine. It produces exactly one answer.
func (r *run) call(ctx context.Context, req round.Request, post func(func())) {
	if req.Call != round.CallFinish {
		ctx = r.forward
	}
	node := r.nodes[req.To]
	r.calls.Go(func() {
		client, err := r.d.cfg.Nodes.Client(node.Name, node.Address)
		if err != nil {
			post(func() { r.answer(req, err) })
			return
		}
		switch req.Call {
		case round.CallPrepare:
			err = r.prepare(ctx, node, client, req, post)
		case round.CallCut:
			err = r.cut(ctx, client)
		case round.CallPersist:
			image, err := r.persist(ctx, client, req, post)
			post(func() {
				if err == nil {
					r.images[req.To] = image
				}
				r.answer(req, err)
			})
			return
		case round.CallFinish:
			err = r.finish(ctx, client, req)
		default:
			err = fault.New(fault.Internal, "call %s does not belong to a round", req.Call)
		}
		post(func() { r.answer(req, err) })
	})
}

func (r *run) wire() *api.Round { return wireOf(r.job) }

func wireOf(job Job) *api.Round {
	return &api.Round{Fence: job.Fence, Cluster: job.Round.Cluster, Epoch: uint64(job.Round.Epoch)}
}

func (r *run) prepare(ctx context.Context, node deploy.Node, client api.NodeClient, req round.Request, post func(func())) error {
	msg := &api.PrepareRoundRequest{
		Round: r.wire(), DiscardChannels: req.Options.DiscardChannels,
		Mode: api.CaptureModeOf(req.Options.Mode), Full: req.Options.Full, Audit: req.Options.Audit,
		PauseBudgetMs: uint64(req.Options.PauseBudget.Milliseconds()),
		Cut:           api.CutOf(req.Options.Cut), SkewBudgetMs: uint64(req.Options.SkewBudget.Milliseconds()),
		GuestTimeoutMs: uint64(req.Options.GuestTimeout.Milliseconds()), StayMs: uint64(req.Options.Stay.Milliseconds()),
		LastChance: req.Options.LastChance,
	}
	if r.job.Transient != nil {
		msg.Transient = r.job.Transient(node.Name)
	}
	if msg.LeavesOut = req.Options.LeavesOut; node.TakesDigest && !msg.LeavesOut { // a digest stands for all peers
		r.digested.Do(func() { r.digest = api.MembersDigest(req.Members) })
		msg.MembersSha256 = r.digest
	} else {
		for _, m := range req.Members {
			msg.Nodes = append(msg.Nodes, string(m))
		}
	}
	return r.awaitPrepared(ctx, req.To, client, msg, post)
}

func (r *run) cut(ctx context.Context, client api.NodeClient) error {
	budget := r.d.cutBudget(len(r.nodes), r.job.Options)
	_, err := nodeconn.Once(ctx, budget, func(ctx context.Context) (*api.CutRoundReply, error) {
		msg := &api.CutRoundRequest{Round: r.wire()}
		msg.SetInstant(r.instant, time.Now())
		return client.CutRound(ctx, msg)
	})
	return err
}

// persist waits for a node's turn to write, then follows its progress until the image is
// durable. The owner watches for silence, because it also knows about earlier attempts.
func (r *run) persist(ctx context.Context, client api.NodeClient, req round.Request, post func(func())) (*api.NodeImage, error) {
	begun := time.Now()
	post(func() { r.waiting[req.To] = true })
	if r.job.Transient == nil {
		end, err := r.d.takeTurn(ctx, func(ctx context.Context) error { return r.keepAlive(ctx, client) })
		if err != nil {
			return nil, err
		}
		defer end()
	}
	waited := time.Since(begun)
	post(func() {
		delete(r.waiting, req.To)
		// Do not reset the time to now: attempts to reach a lost node are no sign of life.
		r.heard[req.To] = r.heard[req.To].Add(waited)
	})
	stream, err := client.PersistRound(ctx, &api.PersistRoundRequest{Round: r.wire()})
	if err != nil {
		return nil, err
	}
	var image *api.NodeImage
	for {
		u, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, err
		}
		if u.GetImage() != nil {
			image = u.GetImage()
		}
		post(func() { r.persisting(req, u) })
	}
	if image == nil {
		return nil, fault.New(fault.Internal, "the node ended the call without sending an image")
	}
	if image.GetNode() != string(req.To) {
		return nil, fault.New(fault.Internal, "the image belongs to node %q", image.GetNode())
	}
	if err := r.job.CheckImage(image); err != nil {
		return nil, fault.Wrap(fault.Internal, err, "check the image")
	}
	if err := r.shared.AddImage(image); err != nil { // the owner may have plugged in a disk since the adoption
		return nil, err
	}
	return image, nil
}

// keepAlive tells a node that waits for its turn to write that the round continues.
// Otherwise the node would take the coordinator for lost. It repeats the call that the node
// answered last, and the answer shows that the round also continues on the node.
//
// On error the round has failed at the node. A missing answer is no error: the next call
// will show what is wrong.
func (r *run) keepAlive(ctx context.Context, client api.NodeClient) error {
	once, cancel := context.WithTimeout(ctx, r.d.cfg.Finish)
	defer cancel()
	_, err := client.CutRound(once, &api.CutRoundRequest{Round: r.wire()})
	if ctx.Err() != nil {
		return nil // the caller handles the end of ctx
	}
	switch fault.ClassOf(err) {
	case fault.Unavailable, fault.Deadline, fault.Unknown, fault.Busy:
		return nil
	default:
		return err
	}
}

func (r *run) persisting(req round.Request, u *api.PersistRoundUpdate) {
	r.heard[req.To] = time.Now()
	r.job.Progress(&api.Event{
		Step: string(round.StepPersist), Node: string(req.To),
		DoneBytes: u.GetDoneBytes(), TotalBytes: u.GetTotalBytes(),
	})
}

func (r *run) finish(ctx context.Context, client api.NodeClient, req round.Request) error {
	msg := &api.FinishRoundRequest{Round: r.wire(), Committed: req.Outcome == round.Committed}
	_, err := nodeconn.Once(ctx, r.d.cfg.Finish, func(ctx context.Context) (*api.FinishRoundReply, error) {
		return client.FinishRound(ctx, msg)
	})
	if err != nil {
		return err
	}
	return failpoint.Inject(ctx, failpoint.CoordinatorAfterFinish)
}

// stepOf returns the step that a call belongs to, for errors and logs. A cut consists of
// several steps; the node's error says which one failed.
func stepOf(c round.Call) string {
	switch c {
	case round.CallPrepare:
		return string(round.StepPrepare)
	case round.CallCut:
		return "cut"
	case round.CallPersist:
		return string(round.StepPersist)
	case round.CallFinish:
		return string(round.StepFinish)
	default:
		return c.String()
	}
}

// inStep prefixes an error with the step that the call belongs to, unless the node has
// already named the failed step.
func inStep(c round.Call, err error) error {
	step := stepOf(c)
	if round.Step(step).Explain(err.Error()) == err.Error() {
		return err
	}
	return fmt.Errorf("%s: %w", step, err)
}
