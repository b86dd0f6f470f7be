package web

import (
	"context"

	"google.golang.org/grpc"
)

// sink is the stream of a call to Operator within this process. Handlers use only Context and Send.
type sink[T any] struct {
	grpc.ServerStream
	ctx     context.Context
	receive func(*T)
}

func (s sink[T]) Context() context.Context { return s.ctx }

func (s sink[T]) Send(message *T) error {
	s.receive(message)
	return nil
}
