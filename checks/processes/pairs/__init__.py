"""Applies an ordered pair of faults to a cluster, and checks that:

(1) every acknowledged write that the faults left on some disk is served, or is in kept data;
(2) no two members give different linearizable answers;
(3) the cluster is healthy, or `quorate doctor` or a member's log names a remedy;
(4) that remedy makes it healthy.
"""
