package app

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	grpccodes "google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/ring"
)

// question names something that each process can say about itself. Answers are JSON.
type question string

// answerer answers a question for this process, whoever asked. The parameters are as in a URL; "tenant" narrows the answer to one
// tenant, and none stands for all: the caller has checked that they may be seen.
type answerer func(ctx context.Context, params url.Values) (any, error)

// answerers are the questions that this process answers, by its roles.
func (a *App) answerers() map[question]answerer {
	answerers := map[question]answerer{memberHealth: a.reportHealth, tenantUse: a.answerTenantUse}
	if a.ingester != nil {
		answerers[unshippedQuestion] = a.answerUnshipped
	}
	if a.compactor != nil {
		answerers[compactionQuestion] = a.answerCompaction
		answerers[compactorStatus] = answerPage(http.MethodGet, a.compactor.ServeStatus)
		answerers[compactorRun] = answerPage(http.MethodPost, a.compactor.ServeRun)
	}
	if a.querier != nil {
		maps.Copy(answerers, a.activityAnswerers())
		answerers[rulesChanged] = a.answerRulesChanged
	}
	if a.ruler != nil {
		answerers[ruleGroups] = a.answerRuleGroups
		answerers[ruleProgressRequest] = a.serveRuleProgress
	}
	if a.distributor != nil {
		answerers[writeStatusRequest] = a.serveWriteStatus
	}
	return answerers
}

const (
	// askTimeout is how long a page waits for the slowest member. Where nobody can be reached is known earlier, and without a call
	// from the second time on.
	askTimeout = 5 * time.Second
	// newMemberGrace is how long a new member that is still JOINING gets no requests. A member that takes
	// longer is stuck, and its health checks report why.
	newMemberGrace = time.Minute
	// maxAnswer is far above what 10,000 tenants take, in bytes.
	maxAnswer = 16 << 20
	// askMethod is the call by which members ask one another: an asked and its answer.
	askMethod           = "/" + askService + "/" + askName
	askService, askName = "duramen.Questions", "Ask"
)

// asked is a question on its way to another member.
type asked struct {
	Member   string     `json:"member"` // whom it is for: addresses pass from one member to another
	Question question   `json:"question"`
	Params   url.Values `json:"params,omitempty"`
}

// said is what one process answered.
type said[T any] struct {
	Member string // its instance ID; "" without a cluster
	Answer T
}

// silent is a member that did not answer, and why. An answer that is made without it says so.
type silent struct {
	Member string `json:"member"`
	Zone   string `json:"zone,omitempty"`
	Reason string `json:"reason"`
}

// askMembers asks all members of the cluster that have one of the roles, at once, and waits for askTimeout at most; without roles,
// every member. This process is one of them and answers directly; without a cluster it is the only one. Members that have left are
// not asked: they have nothing that is not in the bucket. Answers, and those who gave none, are in the order of their IDs.
func askMembers[T any](ctx context.Context, a *App, q question, params url.Values, roles ...ring.Role) (answers []said[T], missing []silent) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	members := a.membersWith(roles)
	results, errs := make([]T, len(members)), make([]error, len(members))
	var asking sync.WaitGroup
	for i, m := range members {
		asking.Go(func() { results[i], errs[i] = askMember[T](ctx, a, m, q, params) })
	}
	asking.Wait()
	for i, m := range members {
		if errs[i] != nil {
			missing = append(missing, silent{Member: m.ID, Zone: m.Zone, Reason: errs[i].Error()})
		} else {
			answers = append(answers, said[T]{Member: m.ID, Answer: results[i]})
		}
	}
	return answers, missing
}

// membersWith returns the members that have one of the roles, or all; this process when there is no cluster.
func (a *App) membersWith(roles []ring.Role) []ring.Member {
	if a.ring == nil {
		return []ring.Member{{ID: a.instanceID}}
	}
	var members []ring.Member
	for _, e := range a.ring.Ring().Entries() {
		m := e.Member
		gone := e.Forgotten != nil || m.State == ring.Left || m.State == ring.Leaving && !m.Has(ring.RoleIngester)
		if !gone && (len(roles) == 0 || slices.ContainsFunc(roles, m.Has)) {
			members = append(members, m)
		}
	}
	return members
}

// askMember asks one member, as long as ctx lasts.
func askMember[T any](ctx context.Context, a *App, m ring.Member, q question, params url.Values) (answer T, err error) {
	var text []byte
	if m.ID == a.instanceID {
		text, err = a.answer(ctx, q, params)
	} else {
		text, err = a.askPeer(ctx, m, q, params)
	}
	if err == nil {
		err = json.Unmarshal(text, &answer)
	}
	return answer, err
}

// answer answers a question for this process, as JSON.
func (a *App) answer(ctx context.Context, q question, params url.Values) ([]byte, error) {
	answerer, ok := a.answerers()[q]
	if !ok {
		return nil, fmt.Errorf("this process cannot say anything about %s", q)
	}
	value, err := answerer(ctx, params)
	if err != nil {
		return nil, err
	}
	return encodeAnswer(q, value)
}

func encodeAnswer(q question, value any) ([]byte, error) {
	text, err := json.Marshal(value)
	if err == nil && len(text) > maxAnswer {
		err = fmt.Errorf("its answer about %s has %d bytes, which is above the limit of %d", q, len(text), maxAnswer)
	}
	return text, err
}

// answerPeer answers what another member asks.
func (a *App) answerPeer(ctx context.Context, question []byte) ([]byte, error) {
	var from asked
	if err := json.Unmarshal(question, &from); err != nil {
		return nil, status.Errorf(grpccodes.InvalidArgument, "question of another member: %s", err)
	}
	if from.Member != a.instanceID {
		return nil, status.Errorf(grpccodes.FailedPrecondition, "at its address is %s", a.instanceID)
	}
	return a.answer(ctx, from.Question, from.Params)
}

// askPeer asks another process. An error says why there is no answer, and not who gave none.
func (a *App) askPeer(ctx context.Context, m ring.Member, q question, params url.Values) ([]byte, error) {
	if m.Address == "" {
		return nil, errors.New("it is of an older version, which cannot be asked")
	}
	// A new member does not listen yet. A failed call would put the shared connection into backoff, and
	// queries would then fail fast on a member that has become ready.
	if m.State == ring.Joining && m.Fresh && time.Since(time.UnixMilli(m.Registered)).Abs() < newMemberGrace {
		return nil, errors.New("the member is starting")
	}
	text, err := json.Marshal(asked{Member: m.ID, Question: q, Params: params})
	if err != nil {
		return nil, err
	}
	answer, err := a.peers.Exchange(ctx, m.Address, askMethod, text)
	switch s, ok := status.FromError(err); {
	case err == nil:
		return answer, nil
	case !ok:
		return nil, err
	case s.Code() == grpccodes.Unimplemented:
		return nil, errors.New("it is of an older version, which cannot be asked")
	case s.Code() == grpccodes.DeadlineExceeded:
		return nil, errors.New("it did not answer in time")
	default:
		return nil, errors.New(s.Message())
	}
}
