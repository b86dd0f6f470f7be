package nodeagent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"image"
	"image/png"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
)

// screener is a machine with a screen; see qemu.Machine.Screen.
type screener interface {
	Screen(ctx context.Context) (image.Image, error)
}

// ReadScreen returns what the display of a guest shows.
func (a *Agent) ReadScreen(ctx context.Context, req *api.ScreenshotRequest) (*api.ScreenshotReply, error) {
	g, err := a.host.Find(req.GetCluster(), req.GetGuest())
	if err != nil {
		return nil, err
	}
	machine, ok := g.Machine.(screener)
	if !ok {
		return nil, fault.New(fault.Invalid, "guest %s has no screen", req.GetGuest())
	}
	picture, err := machine.Screen(ctx)
	if errors.Is(err, vmm.ErrUnsupported) {
		return nil, fault.WithHint(fault.New(fault.Invalid, "guest %s has no display", req.GetGuest()),
			"a guest that boots with display: true has one")
	}
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	if err := png.Encode(&b, picture); err != nil {
		return nil, fmt.Errorf("encode the screen of guest %s: %w", req.GetGuest(), err)
	}
	return &api.ScreenshotReply{Png: b.Bytes()}, nil
}

// ReadScreen implements api.NodeServer.
func (s *nodeServer) ReadScreen(ctx context.Context, req *api.ScreenshotRequest) (*api.ScreenshotReply, error) {
	return s.agent.ReadScreen(ctx, req)
}
