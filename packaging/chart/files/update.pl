#!/usr/bin/perl
# Replaces a StatefulSet's outdated pods without costing the cluster its majority.
#
#   update.pl STATEFULSET REVISION PROBE
#
# A running pod is evicted only after all others have been ready and passed PROBE for a while, and
# the writer goes last. The disruption budget makes that safe beside a drain or a second Job. The
# script keeps no state, so it can be killed at any time. It uses Perl and openssl because Debian's
# PostgreSQL brings them into every image.
use v5.32;
use warnings;
use HTTP::Tiny;
use IPC::Open2 qw(open2);
use JSON::PP qw(decode_json encode_json);
use List::Util qw(all any first);

use constant {
    # Seconds between two rounds.
    ROUND_PAUSE => 2,
    # Seconds for which a pod must be well, so that a restarted standby counts for commits again.
    WELL_FOR => 10,
    # Seconds that a probe may take.
    PROBE_WAIT => 2,
    # Seconds that a request to Kubernetes may take.
    API_WAIT => 20,
    WEB_PORT => 6434,
    ACCOUNT => '/var/run/secrets/kubernetes.io/serviceaccount',
};

@ARGV == 3 or die "usage: update.pl STATEFULSET REVISION PROBE\n";
my ($set, $revision, $probe) = @ARGV;
my $namespace = read_file(ACCOUNT . '/namespace');
my $pods_path = "/api/v1/namespaces/$namespace/pods";
# The time since which each pod has been well, by its UID.
my %well_since;

STDOUT->autoflush(1);
local $SIG{PIPE} = 'IGNORE';
my $logged = '';
while (1) {
    my $report = eval { round() } // "trying again: $@";
    last if $report eq '';
    chomp $report;
    say $report if $report ne $logged;
    $logged = $report;
    sleep ROUND_PAUSE;
}
say 'all pods are up to date and well';

# Takes at most one step. Returns what it did or waits for, or '' when the work is done.
sub round {
    my $state = request(GET => "/apis/apps/v1/namespaces/$namespace/statefulsets/$set");
    my $is_seen = $state && ($state->{status}{observedGeneration} // 0) >= $state->{metadata}{generation};
    if (!$is_seen || !is_current($state->{spec}{template})) {
        return "waiting until the StatefulSet $set has the revision $revision";
    }
    my @pods = map { look("$set-$_") } reverse 0 .. $state->{spec}{replicas} - 1;
    my @outdated = grep { $_->{outdated} } @pods;
    my @unwell = grep { !$_->{well} } @pods;
    return '' if !@outdated && !@unwell;

    # A pod that runs nothing has no vote to lose, and may need the update in order to start. But
    # while an updated pod is unwell, the update itself may be the cause, and must not spread.
    my @idle = grep { $_->{idle} } @outdated;
    if (@idle && all { $_->{outdated} } @unwell) {
        for my $pod (@idle) {
            request(DELETE => "$pods_path/$pod->{name}", {preconditions => $pod->{version}});
        }
        return 'replacing what does not run: ' . names(@idle);
    }

    my $next;
    if (!@unwell) {
        $next = (first { !passes($_->{address}, '/primary') } @outdated) // $outdated[0];
    } elsif (@unwell == 1 && $unwell[0]{outdated} && $unwell[0]{failing}) {
        $next = $unwell[0];
    } else {
        return 'waiting for ' . names(@unwell) . " to be ready and to pass $probe. Outdated: " . names(@outdated);
    }
    request(POST => "$pods_path/$next->{name}/eviction", {
        apiVersion => 'policy/v1',
        kind => 'Eviction',
        metadata => {name => $next->{name}},
        deleteOptions => {preconditions => {uid => $next->{version}{uid}}},
    });
    return "replacing $next->{name}";
}

# The facts about a pod. One that is missing or ends is only unwell: its successor is up to date.
sub look {
    my ($name) = @_;
    my $pod = request(GET => "$pods_path/$name");
    return {name => $name} if !$pod || $pod->{metadata}{deletionTimestamp};
    my ($uid, $status) = ($pod->{metadata}{uid}, $pod->{status});
    my $is_ready = any { $_->{type} eq 'Ready' && $_->{status} eq 'True' } @{$status->{conditions} // []};
    my $is_failing = !($is_ready && passes($status->{podIP}, $probe));
    $well_since{$uid} = $is_failing ? undef : $well_since{$uid} // time;
    my @containers = map { @{$status->{$_} // []} } qw(initContainerStatuses containerStatuses);
    my $runs = any { $_->{name} =~ /^(prepare|quorate)$/ && $_->{state}{running} } @containers;
    return {
        name => $name,
        address => $status->{podIP},
        version => {uid => $uid, resourceVersion => $pod->{metadata}{resourceVersion}},
        outdated => !is_current($pod),
        idle => !$runs,
        failing => $is_failing,
        well => !$is_failing && time - $well_since{$uid} >= WELL_FOR,
    };
}

sub is_current {
    my ($pod) = @_;
    return ($pod->{metadata}{annotations}{'quorate/revision'} // '') eq $revision;
}

sub passes {
    my ($address, $path) = @_;
    return 0 if !$address;
    my $client = HTTP::Tiny->new(timeout => PROBE_WAIT, proxy => undef, http_proxy => undef);
    return $client->get('http://' . host_and_port($address, WEB_PORT) . $path)->{success} ? 1 : 0;
}

# Returns the answer of Kubernetes, or nothing if the object does not exist. Dies on other errors.
sub request {
    my ($method, $path, $content) = @_;
    my $body = $content ? encode_json($content) : '';
    my $server = host_and_port(@ENV{qw(KUBERNETES_SERVICE_HOST KUBERNETES_SERVICE_PORT)});
    my $pid = open2(my $from, my $to, 'timeout', API_WAIT,
        qw(openssl s_client -quiet -verify_quiet -verify_return_error -no-CApath -no-CAstore),
        qw(-servername kubernetes.default.svc -verify_hostname kubernetes.default.svc),
        '-CAfile', ACCOUNT . '/ca.crt', '-connect', $server);
    # HTTP/1.0, so that the answer has no chunks and ends with the connection.
    print {$to} join "\r\n",
        "$method $path HTTP/1.0",
        "Host: $server",
        'Authorization: Bearer ' . read_file(ACCOUNT . '/token'),
        'Content-Type: application/json',
        'Content-Length: ' . length $body,
        '',
        $body;
    close $to;
    my $answer = do { local $/; <$from> } // '';
    waitpid $pid, 0;
    my ($code, $text) = $answer =~ m{\AHTTP/\S+ (\d+).*?\r\n\r\n(.*)}s
        or die "Kubernetes does not answer at $server: does a NetworkPolicy block this pod?\n";
    return if $code == 404;
    my $object = decode_json($text);
    $code < 300 or die "Kubernetes rejects $method $path: $object->{message}\n";
    return $object;
}

sub host_and_port {
    my ($host, $port) = @_;
    return $host =~ /:/ ? "[$host]:$port" : "$host:$port";
}

sub names {
    return join(', ', sort map { $_->{name} } @_) || 'none';
}

sub read_file {
    my ($path) = @_;
    open my $file, '<', $path or die "cannot read $path: $!\n";
    local $/;
    return scalar <$file>;
}
