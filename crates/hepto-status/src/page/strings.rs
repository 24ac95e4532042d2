//! The page's strings in both languages. `{0}`, `{1}` and `{2}` are placeholders. The translations
//! of problems are in the message catalog.

macro_rules! strings {
    ($($name:ident: $english:literal, $french:literal;)*) => {
        /// The page's strings in one language.
        pub struct Strings {
            $(pub $name: &'static str,)*
        }

        pub const ENGLISH: Strings = Strings { $($name: $english,)* };
        pub const FRENCH: Strings = Strings { $($name: $french,)* };

        #[cfg(test)]
        pub const ALL: &[(&str, &str, &str)] = &[$((stringify!($name), $english, $french),)*];
    };
}

strings! {
    // The headline.
    healthy: "This node is healthy.", "Ce nœud va bien.";
    degraded: "This node works, but something needs attention.", "Ce nœud fonctionne, mais un point demande votre attention.";
    starting: "This node is starting.", "Ce nœud démarre.";
    paused: "This node is paused.", "Ce nœud est en pause.";
    uplink_down: "This node has no network.", "Ce nœud n’a pas de réseau.";
    not_member: "This node is not a member of the cluster.", "Ce nœud n’est pas membre du cluster.";
    isolated: "This node cannot reach any other node.", "Ce nœud ne joint aucun autre nœud.";
    not_ready: "This node is not ready.", "Ce nœud n’est pas prêt.";
    wait: "You do not need to do anything. The first start takes a few minutes.", "Vous n’avez rien à faire. Le premier démarrage prend quelques minutes.";

    // The header and the summary.
    member: "{0}, a node of {1}", "{0}, un nœud du cluster {1}";
    reaches_all: "It reaches all {0} other nodes.", "Il joint les {0} autres nœuds.";
    reaches_one: "It reaches the other node.", "Il joint l’autre nœud.";
    reaches: "It reaches {0} of {1} other nodes.", "Il joint {0} des {1} autres nœuds.";
    no_peers: "It does not know any other node yet.", "Il ne connaît encore aucun autre nœud.";
    up: "It has been running for {0}.", "Il tourne depuis {0}.";
    in_zone: "It is in the zone {0}.", "Il est dans la zone {0}.";
    ddns_current: "Its DNS name {0} is up to date.", "Son nom DNS {0} est à jour.";
    ddns_outdated: "Its DNS name {0} may be out of date.", "Son nom DNS {0} n’est peut-être pas à jour.";

    // Problems.
    fix: "What to do:", "Que faire :";
    all_messages: "All messages", "Tous les messages";
    healthy_rows: "Healthy", "En bon état";
    unhealthy_rows: "In need of attention", "À vérifier";
    hints: "Good to know", "Bon à savoir";

    // The last day.
    day: "The last 24 hours", "Les dernières 24 heures";
    day_ago: "24 hours ago", "il y a 24 heures";
    now: "now", "maintenant";
    always_healthy: "Healthy the whole time.", "Tout allait bien.";
    healthy_for: "Healthy since the first check, {0} ago.", "Tout va bien depuis le premier relevé, il y a {0}.";
    was_cut_off: "No other node reachable", "Aucun autre nœud joint";
    was_not_ready: "Not ready", "Pas prêt";
    was_paused: "Paused", "En pause";
    was_off: "Off", "Éteint";
    lasted: "{0} for {1}, {2} ago", "{0} pendant {1}, il y a {2}";
    lasts: "{0} for {1} now", "{0} depuis {1}";

    // The other nodes.
    nodes: "The other nodes", "Les autres nœuds";
    node: "Node", "Nœud";
    zone: "zone {0}", "zone {0}";
    path: "Reached", "Joint";
    delay: "Delay", "Délai";
    direct: "directly", "directement";
    through: "through {0}", "par {0}";
    lost: "{0} % lost", "{0} % perdus";
    not_yet: "not yet", "pas encore";
    not_for: "unreachable for {0}", "injoignable depuis {0}";
    off: "powered off or offline for {0}", "éteint, ou sans Internet, depuis {0}";
    invite: "Other nodes appear here as soon as they join.", "Les autres nœuds apparaîtront ici dès qu’ils arriveront.";

    // Volumes.
    volumes: "Volumes and backups", "Volumes et sauvegardes";
    volume: "Volume", "Volume";
    volume_primary: "on {0}", "sur {0}";
    last_backup: "Last backup", "Dernière sauvegarde";
    backup_age: "{0} ago on {1}", "il y a {0} sur {1}";
    former_backup_node: "a former backup node", "un ancien nœud de sauvegarde";
    no_backup: "No backup", "Aucune sauvegarde";
    no_local_backup: "None on this node", "Aucune sur ce nœud";
    backup_excluded: "Excluded from backups", "Exclu des sauvegardes";
    backup_degraded: "A backup is late or missing", "Une sauvegarde est en retard ou manque";
    diverged_copy: "Diverged copy from {0}", "Copie divergente de {0}";
    backup_space: "Encrypted backups from other homes use {0} of the {1} that you offer.", "Les sauvegardes chiffrées des autres maisons occupent {0} des {1} que vous offrez.";

    // Websites.
    websites: "Websites", "Sites web";
    ingress_waiting: "This node is waiting for the cluster’s ingress settings.", "Ce nœud attend les réglages d’entrée du cluster.";
    dns_active: "This node receives the visitors.", "Ce nœud reçoit les visiteurs.";
    dns_standby: "This node takes over if the one that receives the visitors fails.", "Ce nœud prend le relais si celui qui reçoit les visiteurs tombe en panne.";
    visitors: "Visitors over {0}", "Visiteurs en {0}";
    visitors_reach: "Reach this node", "Joignent ce nœud";
    visitors_unchecked: "Not checked from another home", "Non vérifié depuis une autre maison";
    no_public_address: "No public address", "Pas d’adresse publique";
    port_closed: "A port is closed", "Un port est fermé";
    other_device: "Another device answers", "Un autre appareil répond";
    behind_cgnat: "Blocked by CGNAT or a second router", "Bloqués par un CGNAT ou un second routeur";
    controller_down: "Traefik is not working on this node", "Traefik ne fonctionne pas sur ce nœud";
    points_here: "Points to this node", "Pointe vers ce nœud";
    points_to: "Points to {0}", "Pointe vers {0}";
    no_record: "No known address", "Aucune adresse connue";
    valid_certificates: "Valid certificates", "Certificats valides";

    // This machine.
    machine: "Resource usage on this machine", "Ressources utilisées sur cette machine";
    memory: "Memory", "Mémoire";
    processors: "Processors", "Processeurs";
    disk: "Disk", "Disque";
    sends: "Sent to other nodes", "Envoyé aux autres nœuds";
    receives: "Received from them", "Reçu d’eux";
    internet_up: "Internet upload", "Envoi vers Internet";
    internet_down: "Internet download", "Réception depuis Internet";
    estimated: "{0} of about {1}", "{0} sur environ {1}";
    slowed_to: "slowed to {0} for your household", "ralenti à {0} pour votre foyer";
    queue_delay: "queueing delay {0} ms", "attente de {0} ms";
    upload_users: "Upload used by", "Envoi utilisé par";
    upload_shares: "applications {0}, backups {1}, relay {2}, cluster {3}", "applications {0}, sauvegardes {1}, relais {2}, cluster {3}";
    of: "{0} of {1}", "{0} sur {1}";
    at_most: "usage unknown; capacity {0}", "utilisation inconnue, capacité de {0}";
    your_limit: "your limit", "votre limite";
    no_limit: "no limit set", "sans limite";

    // The cluster page.
    this_node: "This node", "Ce nœud";
    whole_cluster: "Whole cluster", "Tout le cluster";
    cluster_healthy: "The cluster is healthy.", "Le cluster va bien.";
    cluster_degraded: "The cluster needs attention.", "Le cluster demande votre attention.";
    nodes_online: "Nodes online: {0} of {1}. Select a home to see what depends on it.", "Nœuds en ligne : {0} sur {1}. Choisissez une maison pour voir ce qui en dépend.";
    link_direct: "direct connection", "connexion directe";
    link_relayed: "through a relay", "par un relais";
    link_broken: "no connection", "pas de connexion";
    home_online: "online", "en ligne";
    home_offline: "offline", "hors ligne";
    home_paused: "paused", "en pause";
    home_degraded: "problem", "problème";
    reported_by: "Reported by {0}", "Signalé par {0}";
    last_known: "{0} (last known state)", "{0} (dernier état connu)";
    homes: "Homes", "Maisons";
    if_lost: "If this home is lost", "Si cette maison est perdue";
    no_effect: "No application or site is affected.", "Aucune application ni aucun site n’est touché.";
    unknown_effect: "The effect on applications is unknown.", "L’effet sur les applications est inconnu.";
    state_ready: "Ready", "Prêt";
    state_unreported: "Online, but reports no status", "En ligne, mais n’indique pas son état";
    state_offline: "Offline for {0}", "Hors ligne depuis {0}";
    state_unresponsive: "Unresponsive", "Ne répond pas";
    state_ago: "{0} {1} ago", "{0} il y a {1}";
    behind: "Upgrade available", "Mise à jour disponible";
    applications: "Applications", "Applications";
    application: "Application", "Application";
    no_inventory: "No master has reported the applications and sites yet.", "Aucun master n’a encore indiqué les applications et les sites.";
    stale_inventory: "Kubernetes is unavailable. This is the last known state, from {0} ago.", "Kubernetes est indisponible. Voici le dernier état connu, d’il y a {0}.";
    ready_pods: "Pods ready: {0} of {1}", "Pods prêts : {0}/{1}";
    no_volume: "No local volume", "Aucun volume local";
    site: "Site", "Site";
    site_up: "Up", "En service";
    site_node_offline: "Node offline", "Nœud hors ligne";
    site_unchecked: "Unchecked", "Non vérifié";
    site_down: "Down", "En panne";
    certificate: "Certificate", "Certificat";
    certificate_valid: "Valid until {0}", "Valide jusqu’au {0}";
    certificate_expiring: "Expires on {0}", "Expire le {0}";
    certificate_invalid: "No valid certificate", "Aucun certificat valide";
    certificate_unknown: "Unknown", "Inconnu";

    // The footer.
    footer: "This page is read-only. It refreshes every minute.", "Cette page est en lecture seule. Elle se met à jour chaque minute.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_languages_use_the_same_placeholders() {
        for (name, english, french) in ALL {
            assert!(!english.is_empty() && !french.is_empty(), "{name}");
            for placeholder in ["{0}", "{1}", "{2}"] {
                let has = |text: &str| text.contains(placeholder);
                assert_eq!(has(english), has(french), "{placeholder} of {name}");
            }
        }
    }
}
