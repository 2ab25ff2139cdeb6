package quorum

import (
	"context"
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// mostNotes bounds the notes that nobody takes.
const mostNotes = 16

// TakeVotingChanges returns what people are to read of the servers of the quorum, and no lock of it has
// taken yet: that a server does not vote, though a majority does, so that no caller learns of
// it; and that it votes again.
func (l *Lock) TakeVotingChanges() (notes []protocol.VotingChange) {
	for {
		select {
		case n := <-l.quorum.notes:
			notes = append(notes, n)
		default:
			return notes
		}
	}
}

// noteVote notes whether s has voted while a majority did, by the error for which it has not.
func (q *Quorum) noteVote(s *server, err error) {
	if send.IsHookFailure(err) || errors.Is(err, context.Canceled) || errors.Is(err, errLostConcession) {
		return // that says nothing of s
	}
	if s.health.votes(time.Now(), err) {
		select {
		case q.notes <- protocol.VotingChange{Server: s.String(), Err: err}:
		default: // there are many
		}
	}
}
