// Package specification tests that Duramen complies with the alert generator specification of
// github.com/prometheus/compliance. The specification defines when an alert is pending, firing and
// resolved, which samples record its state, which notifications Alertmanager receives and when, and
// the responses of the rules API.
//
// A model computes the expected state of each rule at each evaluation from the written samples. All
// observations must match the model. They are compared by evaluation timestamp, which both samples
// and notifications carry.
package specification
